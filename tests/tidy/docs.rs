//! Checks of the Markdown pages: links, and the command blocks that other suites execute.

use std::fs;

use crate::repository::{root, sources};

#[test]
fn the_readme_names_every_page() {
    let readme = fs::read_to_string(root().join("README.md")).expect("there is one");
    let pages: Vec<String> = sources("docs", "md").into_iter().map(|(path, _)| path).collect();
    assert_eq!(unnamed(&pages, &readme), Vec::<&String>::new());
    assert_eq!(unnamed(&["docs/new.md".into()], &readme), ["docs/new.md"]);
}

/// Pages without a link.
fn unnamed<'a>(pages: &'a [String], readme: &str) -> Vec<&'a String> {
    pages.iter().filter(|page| !readme.contains(&format!("({page})"))).collect()
}

#[test]
fn links_lead_to_files_and_headings() {
    let anchor = |title: &str| {
        title
            .trim_start_matches(['#', ' '])
            .to_lowercase()
            .replace(' ', "-")
            .replace(|it: char| !it.is_alphanumeric() && it != '-', "")
    };
    let pages = sources("docs", "md").into_iter().map(|(path, _)| path);
    for page in
        pages.chain(["README.md", "README.ja.md", "ARCHITECTURE.md"].map(String::from)).map(|it| root().join(it))
    {
        let text = fs::read_to_string(&page).expect("there is one");
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).filter(|it| !it.contains("://"))
        {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_heading = |text: String| text.lines().any(|line| line.starts_with('#') && anchor(line) == heading);
            let is_there =
                if heading.is_empty() { target.exists() } else { fs::read_to_string(target).is_ok_and(has_heading) };
            assert!(is_there, "{}: {link}", page.display());
        }
    }
}

/// How many blocks of commands a page has. The tests of `tests/cluster` type each: one more needs a place there, see `ecosystem/pages.rs`.
const TYPED: &str = "README 2, alerts 3, backup 2, balancers 3, cli 2, clients 5, cluster 6, drill 3, fencing 5, guide 9, install 3, \
    languages 1, migration 1, monitoring 1, nbd 2, pacemaker 2, quorum 4, recipes 3, scheduler 1, split-brain 2, topologies 3, \
    tutorial.ja 4, tutorial 4";

#[test]
fn no_block_of_commands_is_added_unnoticed() {
    let mut pages = sources("docs", "md");
    pages.push(("README.md".into(), fs::read_to_string(root().join("README.md")).expect("there is one")));
    pages.sort();
    let counts = pages.iter().filter_map(|(path, text)| {
        // Those that call cargo are how tests are started; `xtask/src/pages.rs` looks at them.
        let blocks = text.split("```").skip(1).step_by(2).filter(|it| !it.contains("\ncargo "));
        let count =
            blocks.filter(|it| ["sh\n", "console", "\nshimai", "\n$ "].iter().any(|sign| it.starts_with(sign))).count();
        (count > 0).then(|| format!("{} {count}", path.trim_start_matches("docs/").trim_end_matches(".md")))
    });
    assert_eq!(counts.collect::<Vec<_>>().join(", "), TYPED);
}

#[test]
fn the_japanese_tutorial_has_the_commands_that_are_tested() {
    let [english, japanese] = ["docs/tutorial.md", "docs/tutorial.ja.md"].map(|page| {
        let text = fs::read_to_string(root().join(page)).expect("there is one");
        text.split("```").skip(1).step_by(2).collect::<String>()
    });
    assert_eq!(english, japanese);
}
