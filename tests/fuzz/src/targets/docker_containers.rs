//! The Docker API's requests to create and update a container.

use super::{JSON, Target, seen};

pub const TARGETS: &[Target] =
    &[Target { name: "docker-create", words: JSON, inputs: 1000, corpus: requests, run: plan }];

fn requests() -> Vec<Vec<u8>> {
    let requests = [
        r#"{"Cmd":"sh","Env":["A=b"],"Entrypoint":[""],"StopSignal":"RTMIN+3","Volumes":{"/v":{}},
            "Healthcheck":{"Test":["CMD-SHELL","true"],"Interval":1000000,"Retries":1}}"#,
        r#"{"Cmd":["sh"],"HostConfig":{"Binds":["/a:/b:ro,rslave","v:/c:nocopy"],"Tmpfs":{"/t":"size=1m,exec"},
            "Mounts":[{"Type":"tmpfs","Target":"/u","TmpfsOptions":{"Mode":448,"Options":[["exec"]]}},
            {"Type":"bind","Source":"/a","Target":"/d","BindOptions":{"Propagation":"shared"}}]}}"#,
        r#"{"Cmd":["sh"],"HostConfig":{"Memory":67108864,"NanoCpus":500000000,"CpusetCpus":"0-1","PidsLimit":9,
            "RestartPolicy":{"Name":"on-failure","MaximumRetryCount":2},"ConsoleSize":[24,80],
            "LogConfig":{"Config":{"max-size":"1m"}},"Ulimits":[{"Name":"nofile","Soft":1,"Hard":-1}]}}"#,
        r#"{"Cmd":["sh"],"ExposedPorts":{"80/tcp":{}},"HostConfig":{"CapAdd":["ALL"],"Dns":["10.0.0.1"],
            "ExtraHosts":["a:10.0.0.2"],"PortBindings":{"80/tcp":[{"HostIp":"","HostPort":"80-81"}]},
            "SecurityOpt":["seccomp={\"defaultAction\":\"a\",\"syscalls\":[{\"name\":\"b\"}]}"]},
            "NetworkingConfig":{"EndpointsConfig":{"front":{"Aliases":["web"]}}}}"#,
    ];
    requests.map(Vec::from).into()
}

fn plan(input: &[u8]) {
    seen(docker::plan_container(input));
}
