//! Explains what an enforcing SELinux means for a node. Coxswain has no policy, and labels no process and no file.

use crate::report::Finding;

/// `enforce` is the text of /sys/fs/selinux/enforce. A machine without SELinux has neither that file nor a finding.
pub fn judge(enforce: Option<&str>, has_own_runtime: bool) -> Option<Finding> {
    if enforce?.trim() != "1" {
        return Some(Finding::ok("selinux", "SELinux is permissive, so it denies nothing"));
    }
    let (effect, advice) = if has_own_runtime {
        ("containers get no label of their own, so SELinux does not confine them", "")
    } else {
        (
            "volumes are not relabelled, so a runtime that labels containers may deny them their volumes",
            "turn off the runtime's SELinux support; ",
        )
    };
    Some(Finding::warning(
        "selinux",
        format!("SELinux is enforcing, which Coxswain is not tested with: {effect}, and seLinuxOptions are ignored"),
        format!(
            "{advice}keep cox in /usr/bin or /usr/local/bin and run `restorecon` on it, so that systemd may start it; \
             `ausearch -m avc -ts recent` shows denials"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::plan::assert_problems;

    #[test]
    fn only_an_enforcing_selinux_is_a_problem() {
        assert_eq!(judge(None, true), None);
        assert_problems(judge(Some("0"), true).as_slice(), "");
        assert_problems(judge(Some("1"), true).as_slice(), "Warning: |does not confine|restorecon");
        assert_problems(judge(Some("1"), false).as_slice(), "Warning: |not relabelled|the runtime's SELinux support");
    }
}
