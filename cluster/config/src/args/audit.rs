//! The audit flags. Except for `--audit`, the names are kube-apiserver's.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};

const MAX_WAIT: Duration = Duration::from_secs(24 * 3600);

#[derive(Args, Clone, Debug)]
pub struct AuditArgs {
    /// Write an audit log: by default with the built-in policy, to audit/audit.log in the data directory
    #[arg(long)]
    pub audit: bool,
    /// Audit policy (audit.k8s.io/v1). It turns auditing on [default: the built-in policy]
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Audit log file, or - for standard output. It turns auditing on
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    #[command(flatten)]
    pub file: FileArgs,
    #[command(flatten)]
    pub log: LogDelivery,
    /// Kubeconfig of a webhook that receives audit events. It turns auditing on
    #[arg(long, value_name = "FILE")]
    pub audit_webhook_config_file: Option<PathBuf>,
    /// Delay before the first retry of a failed batch [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = wait)]
    pub audit_webhook_initial_backoff: Option<Duration>,
    #[command(flatten)]
    pub webhook: WebhookDelivery,
}

#[derive(Args, Clone, Debug, Default, PartialEq)]
pub struct FileArgs {
    /// Days to keep rotated audit logs; 0 means no limit [default: 366]
    #[arg(long, value_name = "DAYS", value_parser = super::time::days)]
    pub audit_log_maxage: Option<u32>,
    /// Rotated audit logs to keep; 0 means all [default: 100, or 4 in the data directory]
    #[arg(long, value_name = "COUNT")]
    pub audit_log_maxbackup: Option<usize>,
    /// Size at which the audit log is rotated; 0 means never [default: 100, or 50 in the data directory]
    #[arg(long, value_name = "MEGABYTES")]
    pub audit_log_maxsize: Option<u32>,
    /// Compress rotated audit logs with gzip [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = super::boolean::Boolean)]
    pub audit_log_compress: Option<bool>,
    /// Format of the audit log [default: json]
    #[arg(long, value_name = "FORMAT")]
    pub audit_log_format: Option<FormatArg>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum FormatArg {
    Json,
    Legacy,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum ModeArg {
    Batch,
    Blocking,
    BlockingStrict,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

fn wait(text: &str) -> Result<Duration, String> {
    Some(util::duration::parse_flag(text)?).filter(|wait| *wait <= MAX_WAIT).ok_or("expected at most 24h".to_owned())
}

fn rate(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|rate| (0.001..=1e9).contains(rate))
        .ok_or("expected a number of at least 0.001".to_owned())
}

/// The values of the flags that both backends have.
pub struct DeliveryFlags {
    /// What their names start with, such as `audit-log-`.
    pub prefix: &'static str,
    pub mode: Option<ModeArg>,
    pub buffer_size: Option<usize>,
    pub max_size: Option<usize>,
    pub max_wait: Option<Duration>,
    pub throttle: Option<bool>,
    pub qps: Option<f64>,
    pub burst: Option<u32>,
    pub truncate: Option<bool>,
    pub max_batch_bytes: Option<usize>,
    pub max_event_bytes: Option<usize>,
}

/// Declares the flags `--audit-BACKEND-*` that both backends have.
macro_rules! delivery_args {
    ($name:ident, $prefix:literal, buffer: $buffer:literal, batch: $batch:literal, wait: $wait:literal,
     throttle: $throttle:literal) => {
        #[derive(Args, Clone, Debug, Default, PartialEq)]
        pub struct $name {
            /// Whether requests wait for their events, and with blocking-strict fail without them [default: batch]
            #[arg(id = concat!($prefix, "mode"), long = concat!($prefix, "mode"), value_name = "MODE")]
            mode: Option<ModeArg>,
            #[arg(id = concat!($prefix, "batch-buffer-size"), long = concat!($prefix, "batch-buffer-size"))]
            #[arg(value_name = "EVENTS", value_parser = positive())]
            #[arg(help = concat!("Events that can wait; further ones are dropped [default: ", $buffer, "]"))]
            buffer_size: Option<usize>,
            #[arg(id = concat!($prefix, "batch-max-size"), long = concat!($prefix, "batch-max-size"))]
            #[arg(value_name = "EVENTS", value_parser = positive())]
            #[arg(help = concat!("Most events in a batch [default: ", $batch, "]"))]
            max_size: Option<usize>,
            #[arg(id = concat!($prefix, "batch-max-wait"), long = concat!($prefix, "batch-max-wait"))]
            #[arg(value_name = "DURATION", value_parser = wait)]
            #[arg(help = concat!("How long an incomplete batch waits, in batch mode [default: ", $wait, "]"))]
            max_wait: Option<Duration>,
            #[arg(id = concat!($prefix, "batch-throttle-enable"), long = concat!($prefix, "batch-throttle-enable"))]
            #[arg(value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
            #[arg(value_parser = super::boolean::Boolean)]
            #[arg(help = concat!("Limit the rate of batches, in batch mode [default: ", $throttle, "]"))]
            throttle: Option<bool>,
            /// Average batches per second, if throttling is enabled [default: 10]
            #[arg(id = concat!($prefix, "batch-throttle-qps"), long = concat!($prefix, "batch-throttle-qps"))]
            #[arg(value_name = "RATE", value_parser = rate)]
            qps: Option<f64>,
            /// Batches that can be sent at once, if throttling is enabled [default: 15]
            #[arg(id = concat!($prefix, "batch-throttle-burst"), long = concat!($prefix, "batch-throttle-burst"))]
            #[arg(value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
            burst: Option<u32>,
            /// Remove the bodies of large events, and drop events that are still too large [default: false]
            #[arg(id = concat!($prefix, "truncate-enabled"), long = concat!($prefix, "truncate-enabled"))]
            #[arg(value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
            #[arg(value_parser = super::boolean::Boolean)]
            truncate: Option<bool>,
            /// Largest batch, if truncation is enabled [default: 10485760]
            #[arg(id = concat!($prefix, "truncate-max-batch-size"), long = concat!($prefix, "truncate-max-batch-size"))]
            #[arg(value_name = "BYTES", value_parser = positive())]
            max_batch_bytes: Option<usize>,
            /// Largest event, if truncation is enabled [default: 102400]
            #[arg(id = concat!($prefix, "truncate-max-event-size"), long = concat!($prefix, "truncate-max-event-size"))]
            #[arg(value_name = "BYTES", value_parser = positive())]
            max_event_bytes: Option<usize>,
            /// API version of the events
            #[arg(id = concat!($prefix, "version"), long = concat!($prefix, "version"))]
            #[arg(value_name = "VERSION", value_parser = ["audit.k8s.io/v1"])]
            version: Option<String>,
        }

        impl $name {
            pub fn flags(&self) -> DeliveryFlags {
                DeliveryFlags {
                    prefix: $prefix,
                    mode: self.mode,
                    buffer_size: self.buffer_size,
                    max_size: self.max_size,
                    max_wait: self.max_wait,
                    throttle: self.throttle,
                    qps: self.qps,
                    burst: self.burst,
                    truncate: self.truncate,
                    max_batch_bytes: self.max_batch_bytes,
                    max_event_bytes: self.max_event_bytes,
                }
            }
        }
    };
}

delivery_args!(LogDelivery, "audit-log-", buffer: "100000", batch: "1000", wait: "20ms", throttle: "false");
delivery_args!(WebhookDelivery, "audit-webhook-", buffer: "10000", batch: "400", wait: "30s", throttle: "true");
