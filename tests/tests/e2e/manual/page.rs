//! The commands of a page of the manual, and the outputs that it shows for them.
//!
//! | A block that begins with | holds |
//! | --- | --- |
//! | "```sh" or "```sh HOST" | commands for the first host, or for that one |
//! | "<!-- sh" or "<!-- sh HOST" | the same, hidden from readers |
//! | "```text output" | lines that the last visible commands print |

const FENCE: &str = "```";
const OUTPUT: &str = "text output";

/// Commands that the manual tells to run together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Block {
    /// Where it begins.
    pub(super) line: usize,
    pub(super) host: String,
    pub(super) commands: String,
    /// What the page shows of their standard output.
    pub(super) output: Option<String>,
}

/// The blocks of a page.
pub(super) fn blocks(page: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut last_visible = None;
    let mut lines = (1..).zip(page.lines());
    while let Some((line, text)) = lines.next() {
        let text = text.trim();
        let (kind, end) = match (text.strip_prefix(FENCE), text.strip_prefix("<!-- ")) {
            (Some(kind), _) => (kind, FENCE),
            (_, Some(kind)) if !kind.ends_with("-->") => (kind, "-->"),
            _ => continue,
        };
        let inside = lines.by_ref().map(|(_, it)| it).take_while(|it| it.trim() != end);
        let body: String = inside.flat_map(|it| [it, "\n"]).collect();
        if kind == OUTPUT {
            let at: usize = last_visible.take().expect("each output follows commands of its own");
            blocks[at].output = Some(body);
        } else if let Some(host) = if kind == "sh" { Some("n1") } else { kind.strip_prefix("sh ") }
        {
            if end == FENCE {
                last_visible = Some(blocks.len());
            }
            blocks.push(Block { line, host: host.to_owned(), commands: body, output: None });
        }
    }
    blocks
}

/// The page with `printed` in its first output block that is empty.
pub(super) fn fill(page: &str, printed: &str) -> String {
    let lines: String = printed.lines().flat_map(|it| [it.trim_end(), "\n"]).collect();
    let with = |lines: &str| format!("{FENCE}{OUTPUT}\n{lines}{FENCE}");
    page.replacen(&with(""), &with(&lines), 1)
}

/// The lines of `shown` that were not printed. Their order does not count.
pub(super) fn unprinted<'s>(shown: &'s str, printed: &str) -> Vec<&'s str> {
    let printed = Vec::from_iter(printed.lines().map(shape));
    shown.lines().filter(|it| !it.is_empty() && !printed.contains(&shape(it))).collect()
}

/// A line with `#` in place of what differs between runs: IDs, ages, and numbers of any base and
/// unit, except for counts such as `3/3`.
fn shape(line: &str) -> String {
    const SHORT_ID: usize = 12;
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let word = |word: &str| {
        let counts = word.trim_matches(['(', ')', ',']).split_once('/');
        if counts.is_some_and(|(some, all)| is_number(some) && is_number(all)) {
            return word.to_owned();
        }
        let chars = Vec::from_iter(word.chars());
        let runs = chars.chunk_by(|a, b| a.is_alphanumeric() && b.is_alphanumeric());
        runs.flat_map(|run| {
            let is_id = run.len() >= SHORT_ID && run.iter().all(char::is_ascii_lowercase);
            let is_hex = run.len() > 1 && run.iter().all(|it| matches!(it, 'a'..='f'));
            if is_id || is_hex || run.iter().any(char::is_ascii_digit) { &['#'] } else { run }
        })
        .collect()
    };
    let shape = Vec::from_iter(line.split_whitespace().map(word)).join(" ");
    let ages = ["Less than a second", "less than a second", "About a minute", "about a minute"];
    let forms = ages.into_iter().chain(["# seconds", "# second", "# minutes", "#.#"]);
    forms.fold(shape, |shape, form| shape.replace(form, "#"))
}

#[test]
fn blocks_know_their_host_and_output_and_leave_other_text_out() {
    let page = "a\n```sh\none\ntwo\n```\n<!-- sh n2\nhidden\n-->\n```text output\nthree\n```\n\
        <!-- a remark -->\n```text\nfour\n```\n  ```sh client\nfive\n  ```\n```shell\nsix\n```\n";
    let block = |line, host: &str, commands: &str, output: Option<&str>| Block {
        line,
        host: host.to_owned(),
        commands: commands.to_owned(),
        output: output.map(str::to_owned),
    };
    let expected = [
        block(2, "n1", "one\ntwo\n", Some("three\n")),
        block(6, "n2", "hidden\n", None),
        block(16, "client", "five\n", None),
    ];
    assert_eq!(blocks(page), expected);
}

#[test]
fn outputs_may_differ_in_ids_numbers_and_ages_but_not_in_words_or_counts() {
    let shown = "k3x9mq2v8w1z   web   3/3   Running 5 seconds ago   1.5kB\n";
    let differs = |printed| !unprinted(shown, printed).is_empty();
    assert!(!differs("NAME\nqwertzuiopas web 3/3 Running Less than a second ago 900B\n"));
    assert!(differs("k3x9mq2v8w1z   web   2/3   Running 5 seconds ago   1.5kB\n"));
    assert!(differs("k3x9mq2v8w1z   web   3/3   Failed 5 seconds ago   1.5kB\n"));
    assert!(differs(""));
}
