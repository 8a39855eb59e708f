//! Properties of escaping, judged by a real shell and a real path parser. The crate `stack` has
//! the one of YAML, beside its parser.

use std::ffi::OsStr;
use std::path::{Component, Path};
use std::process::Command;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use shoal_api::escape::{
    FILE_NAME_MAX, file_name, is_control, shell_word, terminal, terminal_lines,
};

/// Mostly what means something to a shell, a path or a terminal.
const TEXT: &str = concat!(
    r#"([a-c0-9 '"\\$`(){};&|<>*?~#!%=./\n\r\t\x1b\x07\x7f\u{9b}\u{202e}é-]"#,
    r"|\$\(echo x\)|\.\./|[^\x00]){0,24}"
);

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_shell_reads_each_word_as_the_text(texts in prop::collection::vec(TEXT, 1..8)) {
        let words: Vec<_> = texts.iter().map(|text| shell_word(text)).collect();
        let script = format!("# {}\nprintf '%s\\000' {}", terminal(&texts[0]), words.join(" "));
        prop_assert!(!script.contains(|c| c != '\n' && is_control(c)), "{script:?}");
        let output = Command::new("sh").args(["-c", &script]).output()?;
        let expected: String = texts.iter().map(|text| format!("{text}\0")).collect();
        prop_assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
        prop_assert_eq!(output.stderr, b"");
    }

    #[test]
    fn a_file_name_is_one_component_that_only_its_text_has(text in TEXT) {
        let Some(name) = file_name(&text) else {
            prop_assert!(text.is_empty() || text.len() * 3 > FILE_NAME_MAX);
            return Ok(());
        };
        let components: Vec<_> = Path::new(&name).components().collect();
        prop_assert_eq!(components, [Component::Normal(OsStr::new(&name))]);
        prop_assert!(!name.starts_with(['.', '-']));
        let mut parts = name.split('%');
        let mut decoded = parts.next().unwrap_or_default().as_bytes().to_vec();
        for part in parts {
            decoded.push(u8::from_str_radix(&part[..2], 16)?);
            decoded.extend(part[2..].bytes());
        }
        prop_assert_eq!(decoded, text.as_bytes());
    }

    #[test]
    fn a_terminal_gets_no_control_character_and_all_other_text(text in TEXT) {
        let (line, lines) = (terminal(&text), terminal_lines(&text));
        prop_assert!(!line.contains(is_control));
        prop_assert_eq!(&terminal(&line), &line);
        prop_assert_eq!(&terminal(&lines), &line);
        prop_assert!(!lines.contains(|c| is_control(c) && c != '\n' && c != '\t'));
        prop_assert!(text.split(is_control).all(|piece| line.contains(piece)));
    }
}

#[test]
fn ordinary_text_stays_as_it_is() {
    assert_eq!(shell_word("a=b:1.2/c"), "a=b:1.2/c");
    assert_eq!(file_name("web_db-1.x").as_deref(), Some("web_db-1.x"));
    assert_eq!(terminal("größe: 5 × 日本"), "größe: 5 × 日本");
    assert_eq!(terminal("a\u{1b}[2J\nb"), r"a\u{1b}[2J\nb");
}
