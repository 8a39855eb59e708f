//! The secrets and configs of a service as the command line names them.
//!
//! Source: `docker/cli`, opts/{secret,config}.go and cli/command/service/parse.go.

use shoal_api::FileReference;
use shoal_stack::units;

/// `key`, or `source=key,target=tls/key,uid=1000,gid=1000,mode=0400`. The id comes later.
///
/// # Errors
/// One sentence about what is wrong.
pub fn reference(text: &str) -> Result<FileReference, String> {
    let mut reference = FileReference::default();
    if !text.contains('=') && !text.contains(',') {
        text.clone_into(&mut reference.name);
    } else {
        for field in text.split(',') {
            let (key, value) = field
                .split_once('=')
                .filter(|(key, _)| !key.is_empty())
                .ok_or_else(|| format!("invalid field '{field}' must be a key=value pair"))?;
            let number = || value.parse().map_err(|_| format!("invalid {key} specified: {value}"));
            match key.to_ascii_lowercase().as_str() {
                "source" | "src" => value.clone_into(&mut reference.name),
                "target" => value.clone_into(&mut reference.target),
                "uid" => reference.uid = number()?,
                "gid" => reference.gid = number()?,
                "mode" => {
                    let help =
                        format!("invalid mode specified: {value}: give octal digits, as 0440");
                    reference.mode = Some(units::mode(value).map_err(|_| help)?);
                }
                _ => return Err(format!("invalid field in request: {key}")),
            }
        }
    }
    if reference.name.is_empty() {
        return Err("source is required".to_owned());
    }
    if reference.target.is_empty() {
        reference.target.clone_from(&reference.name);
    }
    // Until it is known: whoever checks the spec before sees a whole reference.
    reference.id.clone_from(&reference.name);
    Ok(reference)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_a_name_or_says_more() {
        let short = reference("key").unwrap();
        assert_eq!((short.name.as_str(), short.target.as_str(), short.mode), ("key", "key", None));
        let long = reference("src=key,Target=tls/key,uid=1000,gid=5,mode=0400").unwrap();
        assert_eq!((long.name.as_str(), long.target.as_str()), ("key", "tls/key"));
        assert_eq!((long.uid, long.gid, long.mode), (1000, 5, Some(0o400)));
        for (text, mode) in [
            ("400", 0o400),
            ("0o444", 0o444),
            ("1777", 0o1777),
            ("256", 0o400),
            ("288", 0o440),
            ("420", 0o644),
        ] {
            let mode = Some(mode);
            assert_eq!(reference(&format!("source=key,mode={text}")).unwrap().mode, mode, "{text}");
        }
        let refused = |text: &str, why: &str| assert_eq!(reference(text).unwrap_err(), why);
        refused("target=x", "source is required");
        refused("", "source is required");
        refused("source=key,x", "invalid field 'x' must be a key=value pair");
        refused("source=key,colour=red", "invalid field in request: colour");
        refused("source=key,mode=09", "invalid mode specified: 09: give octal digits, as 0440");
        refused("source=key,uid=root", "invalid uid specified: root");
    }
}
