//! Verifies credentials against a registry's base URL, which needs no repository.

use reqwest::StatusCode;
use reqwest::header::AUTHORIZATION;

use super::authorization::Question;
use super::endpoints::Endpoint;
use super::response::{RegistryError, innermost};
use super::{Login, Registries};

pub(crate) async fn check_login(
    registry: &str,
    login: &Login,
    registries: &Registries,
) -> Result<(), RegistryError> {
    let mut outcome = Err(RegistryError::Away("no registry endpoint is available".into()));
    for endpoint in registries.endpoints(registry).await?.iter().filter(|it| !it.is_mirror) {
        outcome = check_at(endpoint, login).await;
        if !matches!(outcome, Err(RegistryError::Away(_))) {
            break;
        }
    }
    outcome
}

async fn check_at(endpoint: &Endpoint, login: &Login) -> Result<(), RegistryError> {
    let url = format!("{}/v2/", endpoint.base);
    let failed = |error| RegistryError::Away(format!("{url}: {}", innermost(&error)));
    let mut response = endpoint.client.get(&url).send().await.map_err(failed)?;
    let question = Question { endpoint, repository: "", login: Some(login) };
    if let Some(credentials) = question.answer(response.headers()).await? {
        let request = endpoint.client.get(&url).header(AUTHORIZATION, credentials);
        response = request.send().await.map_err(failed)?;
    }
    Err(RegistryError::Refused(match response.status() {
        status if status.is_success() => return Ok(()),
        StatusCode::UNAUTHORIZED => "unauthorized: incorrect username or password".into(),
        status => format!("{url} responded with status {status}"),
    }))
}
