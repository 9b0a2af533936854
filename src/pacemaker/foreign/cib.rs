//! Translates a Pacemaker CIB into import steps. An unsupported part is left out by itself, and the rest is kept.

use super::{ImportStep, ImportSteps};
use shimai_cluster::cib::import::CibSource;
use shimai_cluster::commands::{ImportError, commands_of_alert, commands_of_configuration};

pub(super) fn steps(text: &str) -> ImportSteps {
    let steps = translate(text).unwrap_or_else(|error| vec![ImportStep::LeftOut(error.to_string())]);
    // Warnings and errors name their own line.
    steps.into_iter().map(|step| (0, step)).collect()
}

fn translate(text: &str) -> Result<Vec<ImportStep>, ImportError> {
    let mut source = CibSource::parse(text)?;
    let mut steps: Vec<ImportStep> =
        source.warnings.iter().map(|warning| ImportStep::Note(warning.to_string())).collect();
    steps.extend(source.remove_unsupported().iter().map(|error| ImportStep::LeftOut(error.to_string())));
    steps.extend(commands_of_configuration(&source)?.into_iter().map(ImportStep::Command));
    for alert in source.element.descendants("alert") {
        match commands_of_alert(alert) {
            Ok(commands) => steps.extend(commands.into_iter().map(ImportStep::Command)),
            Err(error) => steps.push(ImportStep::LeftOut(error.to_string())),
        }
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use crate::foreign::{Imported, Importer};

    fn import(sections: &str) -> Imported {
        let mut importer = Importer::default();
        importer.read("cib.xml", &format!("<cib><configuration>{sections}</configuration></cib>"));
        importer.finish()
    }

    #[test]
    fn obsolete_properties_and_unused_operations_do_not_stop_the_import() {
        let imported = import(
            "<crm_config><cluster_property_set id='o'><nvpair name='expected-quorum-votes' value='2'/>\
             <nvpair name='default-resource-stickiness' value='9'/></cluster_property_set></crm_config>\
             <resources><primitive id='web' class='lsb' type='x'><operations><op name='reload' interval='0'/>\
             <op name='monitor' interval='PT15S' start-delay='5s'/></operations></primitive></resources>",
        );
        assert_eq!(imported.left_out, [""; 0]);
        for part in
            ["ignoring the operation reload", "defaults resource-stickiness=9", "monitor interval=15s start-delay=5s"]
        {
            assert!(imported.text.contains(part), "{part:?} is missing in\n{}", imported.text);
        }
    }

    #[test]
    fn unsupported_parts_on_one_line_are_left_out_one_by_one() {
        let imported = import(
            "<resources><bundle id='box'/><primitive id='web' class='lsb' type='x'><meta_attributes id='m'>\
             <nvpair name='remote-node' value='guest'/><nvpair name='priority' value='3'/></meta_attributes></primitive>\
             </resources><constraints><rsc_order id='o' first='box' then='web'/>\
             <rsc_location id='param' rsc='web'><rule score='1'><expression attribute='a' operation='defined'/>\
             <expression attribute='b' operation='eq' value='c' value-source='param'/></rule></rsc_location>\
             <rsc_location id='kept' rsc='web' node='a' score='5'/></constraints>",
        );
        let reasons = ["<bundle>", "remote-node", "\"box\"", "value-source"];
        assert_eq!(imported.left_out.len(), reasons.len(), "{:?}", imported.left_out);
        for (line, reason) in imported.left_out.iter().zip(reasons) {
            assert!(line.contains("line 1:") && line.contains(reason), "{line}");
        }
        let commands: Vec<&str> = imported.text.lines().filter(|line| line.starts_with("shimai")).collect();
        let commands = commands.join("\n");
        assert!(
            commands.contains("priority=3") && commands.contains("kept") && !commands.contains("defined"),
            "{commands}"
        );
    }
}
