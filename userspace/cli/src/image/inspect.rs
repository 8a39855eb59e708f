//! An image with Docker's field names.

use serde_json::{Value, json};
use shoal_api::{Image, Reference};
use shoal_docker_model::human::rfc3339;

/// What `docker image inspect` shows of it, as far as this host knows it.
pub(super) fn document(image: &Image) -> Value {
    let config: Value = serde_json::from_slice(&image.config).unwrap_or_default();
    let names = image.names.iter().filter_map(|name| Reference::parse(name).ok());
    let tags: Vec<String> =
        names.filter(|name| name.digest().is_none()).map(|name| name.familiar()).collect();
    let mut shown = json!({
        "Id": image.id,
        "RepoTags": tags,
        "RepoDigests": image.digests,
        "Created": rfc3339(image.created_at_ns),
        "Author": config["author"].as_str().unwrap_or_default(),
        "Config": config["config"],
        "Architecture": config["architecture"],
        "Os": config["os"],
        "Size": image.bytes,
        "RootFS": { "Type": "layers", "Layers": config["rootfs"]["diff_ids"] },
    });
    if let Some(variant) = config["variant"].as_str() {
        shown["Variant"] = variant.into();
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_shown_with_dockers_keys() {
        let config = r#"{"os":"linux","architecture":"arm","variant":"v7","config":{"Cmd":["a"]},
            "rootfs":{"type":"layers","diff_ids":["sha256:x"]}}"#;
        let image = Image {
            names: vec!["docker.io/library/web:1".into()],
            config: config.into(),
            bytes: 7,
            ..Image::default()
        };
        let shown = document(&image);
        assert_eq!(shown["RepoTags"], json!(["web:1"]));
        assert_eq!(shown["Config"], json!({ "Cmd": ["a"] }));
        assert_eq!(shown["RootFS"]["Layers"], json!(["sha256:x"]));
        assert_eq!((&shown["Variant"], &shown["Size"]), (&json!("v7"), &json!(7)));
    }
}
