//! The results of a drill, as text, JSON or JUnit XML.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use shimai_model::text::xml as escape;

/// The outcome of a scenario. `Skipped` means skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    Passed,
    Failed,
    #[serde(rename = "left-out")]
    Skipped,
}

impl Verdict {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Passed => "pass",
            Self::Failed => "FAIL",
            Self::Skipped => "skipped",
        }
    }
}

/// A client's longest time without a reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ReplyGap {
    pub(super) client: String,
    pub(super) ms: u64,
}

/// The result of one scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ScenarioResult {
    pub(super) part: String,
    pub(super) fault: String,
    /// The node that the fault affected.
    pub(super) node: Option<String>,
    pub(super) expected: String,
    pub(super) verdict: Verdict,
    /// The observed reaction, or the reason why the scenario failed or was skipped.
    #[serde(rename = "seen")]
    pub(super) observed: String,
    pub(super) gaps: Vec<ReplyGap>,
    /// The time from the fault until the normal state was restored.
    pub(super) normal_after_ms: Option<u64>,
    /// The number of blocks that lost an acknowledged write.
    pub(super) lost: u64,
}

impl ScenarioResult {
    /// Returns the longest time that any client had no reply.
    fn gap_ms(&self) -> Option<u64> {
        self.gaps.iter().map(|gap| gap.ms).max()
    }

    /// Formats the result as one row of the text table.
    pub(super) fn line(&self, number: usize) -> String {
        let what = match &self.node {
            Some(node) if self.part != *node => format!("{} ({node}): {}", self.part, self.fault),
            _ => format!("{}: {}", self.part, self.fault),
        };
        let gap = self.gap_ms().map_or_else(|| "-".into(), seconds);
        format!("{number:>3}  {:<8}  {what:<52}  {gap:>7}  {}", self.verdict.label(), self.observed)
    }
}

/// Returns the header row of the text table.
pub(super) fn table_header() -> String {
    format!("{:>3}  {:<8}  {:<52}  {:>7}  observation", "", "result", "scenario", "gap")
}

fn seconds(milliseconds: u64) -> String {
    format!("{:.2} s", Duration::from_millis(milliseconds).as_secs_f64())
}

/// The results of a whole drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DrillReport {
    pub(super) cluster: String,
    pub(super) volume: String,
    /// The number of writes acknowledged during the drill. It is 0 if the clients only read.
    pub(super) acknowledged: u64,
    /// The reason why the drill was aborted, if it was.
    #[serde(rename = "broken_off")]
    pub(super) abort_reason: Option<String>,
    #[serde(rename = "findings")]
    pub(super) results: Vec<ScenarioResult>,
}

impl DrillReport {
    fn count(&self, verdict: Verdict) -> usize {
        self.results.iter().filter(|result| result.verdict == verdict).count()
    }

    /// True if at least one scenario passed, none failed and the drill was not aborted.
    pub(crate) fn has_passed(&self) -> bool {
        self.count(Verdict::Failed) == 0 && self.count(Verdict::Passed) > 0 && self.abort_reason.is_none()
    }

    /// Returns the summary that ends the text report.
    pub(super) fn summary(&self) -> String {
        let [passed, failed, skipped] =
            [Verdict::Passed, Verdict::Failed, Verdict::Skipped].map(|verdict| self.count(verdict));
        let mut text = format!("{passed} passed, {failed} failed, {skipped} skipped");
        if self.acknowledged > 0 {
            let lost: u64 = self.results.iter().map(|result| result.lost).sum();
            let _ = write!(text, "; {} writes acknowledged, {lost} lost", self.acknowledged);
        }
        if let Some(gap) = self.results.iter().filter_map(ScenarioResult::gap_ms).max() {
            let _ = write!(text, "; longest gap {}", seconds(gap));
        }
        if let Some(why) = &self.abort_reason {
            let _ = write!(text, "\nThe drill was aborted: {why}");
        }
        text
    }

    /// Renders the whole report as text.
    fn text(&self) -> String {
        let lines = self.results.iter().enumerate().map(|(index, result)| result.line(index + 1) + "\n");
        format!(
            "drill of cluster {}, volume {}\n\n{}\n{}\n{}\n",
            self.cluster,
            self.volume,
            table_header(),
            lines.collect::<String>(),
            self.summary()
        )
    }

    fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings and numbers always serialize") + "\n"
    }

    /// Renders the report as JUnit XML, for CI servers.
    fn junit(&self) -> String {
        let mut text = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"shimai drill {}\" tests=\"{}\" failures=\"{}\" \
             errors=\"{}\" skipped=\"{}\">\n",
            escape(&self.cluster),
            self.results.len(),
            self.count(Verdict::Failed),
            usize::from(self.abort_reason.is_some()),
            self.count(Verdict::Skipped)
        );
        for result in &self.results {
            let time = result.normal_after_ms.unwrap_or_default();
            let _ = write!(
                text,
                "  <testcase classname=\"{}\" name=\"{}\" time=\"{:.3}\"",
                escape(&result.part),
                escape(&result.fault),
                Duration::from_millis(time).as_secs_f64()
            );
            let observed = escape(&result.observed);
            let _ = match result.verdict {
                Verdict::Passed => writeln!(text, "/>"),
                Verdict::Failed => writeln!(text, "><failure message=\"{observed}\"/></testcase>"),
                Verdict::Skipped => writeln!(text, "><skipped message=\"{observed}\"/></testcase>"),
            };
        }
        if let Some(why) = &self.abort_reason {
            let _ = writeln!(text, "  <system-err>{}</system-err>", escape(why));
        }
        text + "</testsuite>\n"
    }

    /// Writes the report to `path`. The extension selects the format: `.json`, `.xml` for JUnit, otherwise text.
    pub(super) fn write(&self, path: &Path) -> anyhow::Result<()> {
        let text = match path.extension().and_then(|extension| extension.to_str()) {
            Some("json") => self.json(),
            Some("xml") => self.junit(),
            _ => self.text(),
        };
        std::fs::write(path, text).with_context(|| format!("the report cannot be written to {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> DrillReport {
        let result = |verdict, observed: &str, gap| ScenarioResult {
            part: "serving node".into(),
            fault: "loses its power".into(),
            node: Some("alpha".into()),
            expected: "another node takes over".into(),
            verdict,
            observed: observed.into(),
            gaps: vec![ReplyGap { client: "nbd://192.0.2.1/data".into(), ms: gap }],
            normal_after_ms: Some(9500),
            lost: 0,
        };
        let skipped = ScenarioResult {
            node: None,
            gaps: Vec::new(),
            normal_after_ms: None,
            ..result(Verdict::Skipped, "no hands", 0)
        };
        DrillReport {
            cluster: "lab".into(),
            volume: "data".into(),
            acknowledged: 1200,
            abort_reason: None,
            results: vec![
                result(Verdict::Passed, "bravo serves", 2340),
                result(Verdict::Failed, "no answer for <60 s>", 60000),
                skipped,
            ],
        }
    }

    #[test]
    fn text_report_has_a_line_per_scenario_and_a_summary() {
        let text = report().text();
        let expected = "\
drill of cluster lab, volume data

     result    scenario                                                  gap  observation
  1  pass      serving node (alpha): loses its power                  2.34 s  bravo serves
  2  FAIL      serving node (alpha): loses its power                 60.00 s  no answer for <60 s>
  3  skipped   serving node: loses its power                               -  no hands

1 passed, 1 failed, 1 skipped; 1200 writes acknowledged, 0 lost; longest gap 60.00 s
";
        assert_eq!(text, expected);
    }

    #[test]
    fn report_renders_as_json_and_junit() {
        let report = report();
        let value: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(value["findings"][1]["verdict"], "failed");
        assert_eq!(value["findings"][0]["gaps"][0]["ms"], 2340);
        let expected = "\
<?xml version=\"1.0\" encoding=\"UTF-8\"?>
<testsuite name=\"shimai drill lab\" tests=\"3\" failures=\"1\" errors=\"0\" skipped=\"1\">
  <testcase classname=\"serving node\" name=\"loses its power\" time=\"9.500\"/>
  <testcase classname=\"serving node\" name=\"loses its power\" time=\"9.500\"><failure message=\"no answer for &lt;60 s&gt;\"/></testcase>
  <testcase classname=\"serving node\" name=\"loses its power\" time=\"0.000\"><skipped message=\"no hands\"/></testcase>
</testsuite>
";
        assert_eq!(report.junit(), expected);
    }

    #[test]
    fn empty_or_aborted_drill_does_not_pass() {
        let mut report = report();
        assert!(!report.has_passed());
        report.results.remove(1);
        assert!(report.has_passed());
        report.abort_reason = Some("alpha did not come back".into());
        assert!(!report.has_passed());
        assert!(!DrillReport::default().has_passed());
    }
}
