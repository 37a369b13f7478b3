//! Hints for the flags of k3s that Coxswain names differently or does not need.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// What to do instead of setting the k3s flag or key `name`.
pub fn hint(name: &str) -> Option<String> {
    if let Some(addon) = name.strip_prefix("disable-").filter(|addon| crate::disable::parse(addon).is_ok()) {
        return Some(format!("write `disable: [{addon}]` or pass `--disable {addon}`"));
    }
    let hint = match name {
        "advertise-address" => "use node-ip, or node-external-ip with tunnel-external-ip",
        "agent-token" | "agent-token-file" => "leave it out: `cox token create` prints a token that is only for agents",
        "cluster-dns" => "leave it out: cluster DNS has the tenth address of service-cidr",
        "cluster-init" => "leave it out: other servers can join any `cox server`",
        "cluster-reset" => "stop the server and run `cox store recover --force-new-cluster`",
        "cluster-reset-restore-path" => "stop the server and run `cox backup restore FILE`",
        "datastore-cafile" => "use etcd-cafile",
        "datastore-certfile" => "use etcd-certfile",
        "datastore-endpoint" => "use etcd-servers; SQL databases are not supported",
        "datastore-keyfile" => "use etcd-keyfile",
        "debug" => "set the variable COX_LOG=debug",
        "etcd-arg" => "heartbeat-interval and election-timeout are settings of their own; leave the others out",
        "etcd-s3" | "etcd-s3-bucket" => "set backup-to to s3://BUCKET/PREFIX",
        "flannel-backend" => "use pod-network: host-gw is `direct`, wireguard-native is `wireguard`, and none is `cni`",
        "https-listen-port" => "use https-port",
        "kube-apiserver-arg" => {
            "each supported API server flag is a setting of its own: for `oidc-client-id=ID`, write \
             `oidc-client-id: ID` or pass `--oidc-client-id ID`"
        }
        "profiling" => "leave it out: there are no profiling endpoints",
        "service-account-lookup" => "leave it out: a token is always checked against its service account",
        "service-node-port-range" => {
            "leave it out: node ports are always 30000 to 32767, and a LoadBalancer Service can have other ports"
        }
        "resolv-conf" => "set kubelet-arg to resolv-conf=FILE",
        "secrets-encryption" => "leave it out: Secrets are always encrypted",
        "write-kubeconfig" | "write-kubeconfig-mode" => {
            "leave it out: `sudo cox kubeconfig merge` adds the cluster to your own kubeconfig"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// The message to print instead of clap's if `error` is about a flag of k3s. clap would suggest an unrelated flag.
pub fn explain(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return None };
    let name = flag.strip_prefix("--").filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    Some(format!("unexpected argument '{flag}' found\nhint: {}", hint(name)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::mode::Mode;
    use crate::schema::Schema;

    #[test]
    fn only_flags_of_k3s_get_a_hint() {
        let explained = |flag: &str| explain(&Schema::of(Mode::Server).parse(&[flag.into()]).unwrap_err());
        for (flag, expected) in [
            ("--cluster-init", "'--cluster-init' found\nhint: leave it out"),
            ("--https-listen-port=7443", "hint: use https-port"),
            ("--kube-apiserver-arg=oidc-client-id=a", "a setting of its own"),
            ("--service-node-port-range=80-32767", "always 30000 to 32767"),
            ("--disable-kube-proxy", "`--disable kube-proxy`"),
        ] {
            assert!(explained(flag).is_some_and(|message| message.contains(expected)), "{flag}");
        }
        for flag in ["--xyzzy", "--disable-xyzzy", "--node-ip=x", "--help"] {
            assert_eq!(explained(flag), None, "{flag}");
        }
    }
}
