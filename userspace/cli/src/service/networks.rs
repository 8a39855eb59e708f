//! The networks of a service as the command line names them.

use shoal_api::NetworkAttachmentConfig;

/// `backend`, or `name=backend,alias=db`. Source: `docker/cli`, opts/network.go.
///
/// # Errors
/// One sentence about what is wrong.
pub fn attachment(text: &str) -> Result<NetworkAttachmentConfig, String> {
    if !text.contains('=') {
        return Ok(NetworkAttachmentConfig { target: text.to_owned(), ..Default::default() });
    }
    let mut attachment = NetworkAttachmentConfig::default();
    for field in text.split(',') {
        match field.split_once('=') {
            Some(("name", name)) => name.clone_into(&mut attachment.target),
            Some(("alias", alias)) => attachment.aliases.push(alias.to_owned()),
            Some(("driver-opt", option)) => {
                attachment.driver_options.extend([crate::parse::option(option)?]);
            }
            Some(("mac-address" | "ip" | "ip6", _)) => {
                return Err(format!("{field} is not supported yet: use name and alias"));
            }
            _ => return Err(format!("invalid field {field}: use name=NETWORK,alias=NAME")),
        }
    }
    if attachment.target.is_empty() {
        return Err("network name/id is not specified".to_owned());
    }
    Ok(attachment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_a_name_with_or_without_aliases() {
        let check = |text: &str, target: &str, aliases: &[&str]| {
            let attachment = attachment(text).unwrap();
            assert_eq!(
                (attachment.target.as_str(), &attachment.aliases[..]),
                (target, &aliases.iter().map(|&alias| alias.to_owned()).collect::<Vec<_>>()[..])
            );
        };
        check("back", "back", &[]);
        check("name=back,alias=db,alias=store", "back", &["db", "store"]);
        for wrong in ["alias=db", "name=back,db", "name=back,colour=red", "name=back,ip=10.1.0.4"] {
            assert!(attachment(wrong).is_err(), "{wrong}");
        }
    }
}
