//! The exchanges of `bench mesh` as an SVG bar chart.
//!
//! The chart has its own background, because an image cannot know the theme of its page.

use super::exchange::{Exchange, Round};
use super::nics::Model;
use super::report::median;
use super::ways::Way;

/// The bars of a group, in colours that colour-blind readers can tell apart.
const BARS: [(Way, &str, &str); 4] = [
    (Way::Shoal, "Shoal", "#0072b2"),
    (Way::Tunnel, "Shoal, bypass off", "#56b4e9"),
    (Way::Nftables, "nftables DNAT", "#e69f00"),
    (Way::Haproxy, "HAProxy, TCP mode", "#8c959f"),
];
const STYLE: &str = "text{font:12px sans-serif;fill:#1f2328}.head{font-weight:bold}\
    .value{font-size:10px}.page{fill:#fff}line{stroke:#8c959f;stroke-dasharray:3}\
    @media(prefers-color-scheme:dark){text{fill:#e6edf3}.page{fill:#0d1117}}";

// Sizes in pixels. Each model has a panel, and each exchange a group of bars in it.
const MARGIN: usize = 16;
const LABELS: usize = 170;
const PANEL: usize = 340;
const LONGEST_BAR: f64 = 280.0;
const BAR: usize = 12;
const TOP: usize = 92;

/// Draws the lab and cloud models. `None` if nothing in them was compared with plain routing.
pub fn svg(rounds: &[Round]) -> Option<String> {
    let share = |model, exchange, way| {
        let taken = rounds.iter().filter(|it| (it.model, it.exchange) == (model, exchange));
        median(taken.filter_map(|round| round.share(way)).collect())
    };
    let mut models = vec![Model::Lab, Model::Cloud];
    models.retain(|model| rounds.iter().any(|round| round.model == *model));
    let mut bars = BARS.to_vec();
    bars.retain(|(way, ..)| rounds.iter().any(|round| round.share(*way).is_some()));
    let group = (bars.len() + 1) * BAR;
    let bottom = TOP + Exchange::ALL.len() * group;

    let title = "Speed through a published port, relative to plain routing (dashed); \
        higher is better";
    let mut body = text(MARGIN, 24, "head", title);
    for (index, (_, name, colour)) in bars.iter().enumerate() {
        let x = MARGIN + index * 150;
        body += &(bar(x, 39, 11.0, colour) + &text(x + 16, 49, "", name));
    }
    let mut placed = Vec::new();
    for (row, exchange) in Exchange::ALL.into_iter().enumerate() {
        body += &text(MARGIN, TOP + row * group + group / 2 - 2, "", exchange.name());
        for (panel, model) in models.iter().enumerate() {
            for (index, (way, _, colour)) in bars.iter().enumerate() {
                let (x, y) = (LABELS + panel * PANEL, TOP + row * group + index * BAR);
                placed.extend(share(*model, exchange, *way).map(|it| (it, x, y, colour)));
            }
        }
    }
    let unit = LONGEST_BAR / placed.iter().map(|it| it.0).reduce(f64::max)?.max(1.0);
    for (share, x, y, colour) in placed {
        body += &text(x, y + 9, "value", &format!("{share:.2}"));
        body += &bar(x + 28, y, share * unit, colour);
    }
    for (panel, model) in models.iter().enumerate() {
        let left = LABELS + panel * PANEL;
        body += &text(left, TOP - 12, "", model.title());
        let (x, y1, y2) = ((left + 28) as f64 + unit, TOP - 4, bottom - 8);
        body += &format!("<line x1='{x:.1}' x2='{x:.1}' y1='{y1}' y2='{y2}'/>\n");
    }
    let note = "Client, two hosts and server share one core. No physical NIC was measured.";
    body += &text(MARGIN, bottom + 12, "", note);
    let (width, height) = (LABELS + 2 * PANEL, bottom + 12 + MARGIN);
    Some(format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         viewBox='0 0 {width} {height}' role='img'>\n<title>{title}</title>\n\
         <style>{STYLE}</style>\n<rect class='page' width='100%' height='100%' rx='6'/>\n\
         {body}</svg>\n"
    ))
}

fn text(x: usize, y: usize, class: &str, text: &str) -> String {
    format!("<text x='{x}' y='{y}' class='{class}'>{text}</text>\n")
}

fn bar(x: usize, y: usize, width: f64, colour: &str) -> String {
    format!("<rect x='{x}' y='{y}' width='{width:.1}' height='{}' fill='{colour}'/>\n", BAR - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_as_long_as_its_share_of_plain_routing() {
        let round = |ways| Round { model: Model::Cloud, exchange: Exchange::Up, near: 1.0, ways };
        let chart = svg(&[round(vec![(Way::Direct, 10.0), (Way::Shoal, 20.0)])]).unwrap();
        assert!(chart.contains(">0.50<") && chart.contains("width='140.0'"), "{chart}");
        assert!(!chart.contains("nftables"), "{chart}");
        assert_eq!(svg(&[round(vec![(Way::Shoal, 20.0)])]), None);
    }
}
