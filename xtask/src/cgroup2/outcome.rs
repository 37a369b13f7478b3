//! The result of one test, from the files that `init.sh` wrote for it.

pub struct Outcome {
    pub has_passed: bool,
    pub seconds: u64,
}

impl Outcome {
    /// `status` is a line with the exit code and the duration. Returns `None` until that line is complete.
    pub fn parse(status: &str, log: &str) -> Option<Self> {
        let (code, seconds) = status.strip_suffix('\n')?.split_once(' ')?;
        // A test program also exits with 0 if it has no test of that name.
        let has_run = log.contains("test result: ok. 1 passed;");
        Some(Self { has_passed: code == "0" && has_run, seconds: seconds.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_that_ran_to_its_end_passes() {
        let passed = "test result: ok. 1 passed; 0 failed";
        for (status, log, expected) in [
            ("0 12\n", passed, Some(true)),
            ("0 0\n", "test result: ok. 0 passed; 0 failed", Some(false)),
            ("0 3\n", "running 1 test", Some(false)),
            ("124 1200\n", passed, Some(false)),
            ("0 1", passed, None),
            ("", passed, None),
        ] {
            assert_eq!(Outcome::parse(status, log).map(|outcome| outcome.has_passed), expected, "{status} {log}");
        }
    }
}
