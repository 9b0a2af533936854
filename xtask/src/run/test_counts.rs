//! Passes on the output of test programs and adds up their results.

use std::io::{BufRead, BufReader, Write, stdout};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::background::StepResult;

/// How many tests of a run have passed and failed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TestCounts {
    passed: u64,
    failed: u64,
}

impl TestCounts {
    /// Runs a program in the foreground, and fails if it does.
    pub(super) fn run(&mut self, command: &mut Command) -> Result<()> {
        let mut child = command
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot run `{}`", format_command(command)))?;
        self.forward(BufReader::new(child.stdout.take().expect("it is piped")))?;
        let status = child.wait()?;
        ensure!(status.success(), "`{}` ended with {status}", format_command(command));
        Ok(())
    }

    /// Prints the output of a program that ran in the background, and fails if it did.
    pub(super) fn replay(&mut self, result: &StepResult) -> Result<()> {
        self.forward(result.output.as_slice())?;
        ensure!(result.status.success(), "it ended with {}", result.status);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.passed + self.failed == 0
    }

    pub(super) fn print(&self) {
        if !self.is_empty() {
            println!("\ntests: {} passed, {} failed", self.passed, self.failed);
        }
    }

    fn forward(&mut self, output: impl BufRead) -> Result<()> {
        for line in output.split(b'\n') {
            let line = line?;
            let line = String::from_utf8_lossy(&line);
            writeln!(stdout(), "{line}")?;
            self.count(&line);
        }
        Ok(())
    }

    fn count(&mut self, line: &str) {
        let words: Vec<&str> = line.strip_prefix("test result:").unwrap_or_default().split([' ', ';']).collect();
        let before = |word: &str| words.windows(2).find(|pair| pair[1] == word).and_then(|pair| pair[0].parse().ok());
        self.passed += before("passed").unwrap_or(0);
        self.failed += before("failed").unwrap_or(0);
    }
}

/// The program and its arguments. A command's `Debug` text also has a long list of removed variables.
fn format_command(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_summary_lines_are_counted() {
        let mut counts = TestCounts::default();
        counts.count("test result: FAILED. 12 passed; 1 failed; 0 ignored; 0 measured; 3 filtered out");
        counts.count("test result: 7 passed; 0 failed");
        counts.count("seeds: 300 passed; 2 failed");
        assert_eq!(counts, TestCounts { passed: 19, failed: 1 });
    }
}
