//! Masked output of a command, without what no two runs have in common: ids, times, addresses,
//! keys, and the width of columns.

use std::net::Ipv4Addr;

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
const RPC: &str = "rpc error: code = ";
const DESC: &str = " desc = ";
/// Words before `ago`.
const SPANS: [&str; 10] =
    ["about", "less", "than", "a", "an", "second", "seconds", "minute", "minutes", "hours"];

/// The same for everything that means the same.
pub fn mask(text: &str) -> String {
    let mut text = text.replace("\"Index\": ", "\"Index\":");
    // Newer engines leave out how they speak among themselves.
    while let Some(start) = text.find(RPC) {
        let end = text[start..].find(DESC).map_or(start + RPC.len(), |at| start + at + DESC.len());
        text.replace_range(start..end, "");
    }
    while let Some(start) = text.find(BEGIN) {
        let end = text[start..].find(END).map_or(text.len(), |at| start + at + END.len());
        text.replace_range(start..end, "PEM");
    }
    let lines = text.lines().map(|line| {
        let mut words: Vec<String> = Vec::new();
        for word in line.split_whitespace() {
            if word.trim_matches(['"', ',']) == "ago" {
                let is_span = |word: &String| {
                    let word = word.to_lowercase();
                    SPANS.contains(&word.as_str()) || word.parse::<u32>().is_ok()
                };
                while words.pop_if(|word| is_span(word)).is_some() {}
            }
            words.push(of_word(word));
        }
        words.join(" ") + "\n"
    });
    lines.collect()
}

/// Masks the parts of a word, which may be a whole document.
fn of_word(word: &str) -> String {
    let belongs = |c: char| c.is_ascii_alphanumeric() || "+/=:._-".contains(c);
    let (mut masked, mut rest) = (String::new(), word);
    while !rest.is_empty() {
        let end = rest.find(|c| !belongs(c)).unwrap_or(rest.len());
        let (part, after) = rest.split_at(end);
        // `"Index":12` has a quote between the two.
        let is_index = masked.ends_with("\"Index\"") && part.starts_with(':');
        masked += &if is_index { ":N".to_owned() } else { of_part(part) };
        let next = after.chars().next().map_or(0, char::len_utf8);
        masked += &after[..next];
        rest = &after[next..];
    }
    masked
}

fn of_part(part: &str) -> String {
    let addr = part.split([':', '/']).next().unwrap_or_default();
    if addr.parse::<Ipv4Addr>().is_ok() {
        return format!("ADDR{}", &part[addr.len()..]);
    }
    if part.starts_with("SWMTKN-") || part.starts_with("SWMKEY-") {
        return part[..8].to_owned();
    }
    let begins_with_digits = |count| part.bytes().take(count).filter(u8::is_ascii_digit).count();
    if begins_with_digits(4) == 4 && part.matches('-').count() >= 2
        || begins_with_digits(2) == 2 && part.matches(':').count() == 2
    {
        return "TIME".to_owned();
    }
    let numbers: Vec<&str> = part.split('.').collect();
    if numbers.len() == 3 && numbers.iter().all(|it| it.starts_with(|c: char| c.is_ascii_digit())) {
        return "VERSION".to_owned();
    }
    let is_data = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    if part.len() >= 28 && part.chars().all(is_data) {
        return "DATA".to_owned();
    }
    part.split('.').map(of_id).collect::<Vec<_>>().join(".")
}

/// Ids are shown whole or by their first twelve characters.
fn of_id(part: &str) -> &str {
    let plain = part.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    if plain && [12, 25, 64].contains(&part.len()) { "ID" } else { part }
}

#[test]
fn what_two_runs_have_in_common_stays() {
    let check = |text: &str, expected: &str| assert_eq!(mask(text), format!("{expected}\n"));
    check("web.1.zk4koqgcgxja@n1   Running less than a second ago", "web.1.ID@n1 Running ago");
    check("l5fe936vvwgu web  *:8080->80/tcp", "ID web *:8080->80/tcp");
    check("{\"Index\":12,\"Addr\":\"10.0.0.3/24\"}", "{\"Index\":N,\"Addr\":\"ADDR/24\"}");
    check("Error: rpc error: code = Unknown desc = update", "Error: update");
    check("Leader  20.10.24+dfsg1", "Leader VERSION");
    check("at 2026-12-22 15:10:41.37 +0000 utc", "at TIME TIME +0000 utc");
}
