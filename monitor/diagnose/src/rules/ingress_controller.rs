//! Whether a controller serves an Ingress: its class, and the nodes' ports 80 and 443.

use views::core::v1::{Container, ContainerPort};

use super::{SLOW, VERY_SLOW, pod};
use crate::cause::{Cause, Health, Reason};
use crate::containers::containers;
use crate::engine::Engine;
use crate::kinds::{non_empty, or_tcp};
use crate::sources::INGRESS_STATE;
use crate::text::{enumerate, shell_word};
use crate::world::Object;

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const BUILT_IN: &str = "coxswain/ingress";
/// The Node's annotation that lists the ports that a Pod or program keeps from the built-in controller.
const BLOCKED_PORTS: &str = "coxswain/ingress-blocked-ports";
/// The nodes that are named for a taken port.
const MAX_NODES: usize = 4;

fn is_default(class: &Object) -> bool {
    class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true")
}

fn is_built_in(class: &Object) -> bool {
    class.as_ingress_class().spec().controller() == BUILT_IN
}

pub(super) fn causes(engine: &Engine<'_>, ingress: &Object) -> Vec<Cause> {
    if !engine.world.covers("IngressClass", "") {
        return Vec::new();
    }
    let classes: Vec<&Object> = engine.world.list("IngressClass", None).collect();
    let name = non_empty(ingress.as_ingress().spec().ingress_class_name()).or(ingress.annotation(CLASS_ANNOTATION));
    let name = name.filter(|name| !name.is_empty());
    let class = classes.iter().copied().find(|it| name.map_or_else(|| is_default(it), |name| it.name() == name));
    let mut causes = if class.is_some_and(is_built_in) { taken_ports(engine, ingress) } else { Vec::new() };
    if causes.is_empty() && ingress.as_ingress().status().load_balancer().ingress().is_empty() {
        causes.extend(match class {
            Some(class) => without_address(engine, ingress, class),
            None => Some(without_class(engine, ingress, name, &classes)),
        });
    }
    causes
}

fn without_class(engine: &Engine<'_>, ingress: &Object, name: Option<&str>, classes: &[&Object]) -> Cause {
    let is_annotated = name.is_some() && ingress.as_ingress().spec().ingress_class_name().is_empty();
    let text = match name {
        Some(name) if is_annotated => format!("its annotation {CLASS_ANNOTATION} names {name}, which nothing serves"),
        Some(name) => format!("its IngressClass {name} does not exist"),
        None => "it has no ingressClassName, and no class is the default".to_owned(),
    };
    let mut cause = Cause::broken(ingress, Reason::IngressClassMissing, text);
    if !classes.is_empty() {
        cause = cause.detail(format!("the cluster has IngressClass {}", enumerate(classes.iter().map(|it| it.name()))));
    }
    if let Some(name) = name {
        cause = suggest_adopting(engine, cause, name, "");
    }
    cause = match classes {
        [] => cause.suggest("install an Ingress controller"),
        // Another class may have another audience: an internal app must not become public by a pasted command.
        [only] => {
            let command = match is_annotated {
                true => {
                    let annotation = shell_word(&format!("{CLASS_ANNOTATION}={}", only.name()));
                    engine.command_on("annotate", &ingress.key, &format!("{annotation} --overwrite"))
                }
                false => {
                    let patch = format!(r#"{{"spec":{{"ingressClassName":"{}"}}}}"#, only.name());
                    engine.command_on("patch", &ingress.key, &format!("-p {}", shell_word(&patch)))
                }
            };
            cause.suggest(format!("if class {} may expose it: {command}", only.name()))
        }
        _ => cause.suggest("name the class of the controller that should expose it"),
    };
    // Some controllers need no IngressClass, and a cloud's takes minutes to publish an address.
    match name.filter(|_| is_annotated) {
        Some(name) if may_run(engine, &[name]) == Some(true) => cause.at_most(Health::Notice),
        Some(_) if !classes.iter().any(|class| is_built_in(class)) => {
            cause.only_if(engine.has_lasted(ingress.created(), VERY_SLOW))
        }
        _ => cause,
    }
}

fn without_address(engine: &Engine<'_>, ingress: &Object, class: &Object) -> Option<Cause> {
    let controller = class.as_ingress_class().spec().controller();
    let since = ingress.created().max(class.created());
    let broken = |text: String| Cause::broken(ingress, Reason::IngressNotServed, text);
    if is_built_in(class) {
        let cause = broken("no node serves it".to_owned())
            .suggest("run `cox status` on a server, and check that it does not run with --disable ingress");
        // A controller that runs keeps a state, and reports its own problems there.
        let is_off = engine.world.covers(INGRESS_STATE, "") && engine.world.list(INGRESS_STATE, None).next().is_none();
        return (is_off && engine.has_lasted(since, SLOW)).then_some(cause);
    }
    // Not every controller publishes an address, and a cloud's runs outside the cluster.
    let is_generic = |word: &&str| ["k8s", "kubernetes", "io", "com", "org", "ingress", "controller"].contains(word);
    let words = controller.split(['/', '.', '-']).filter(|word| !word.is_empty() && !is_generic(word));
    let words: Vec<&str> = words.chain([class.name()]).collect();
    let is_ours = engine.world.list("IngressClass", None).any(is_built_in);
    let has_waited = engine.has_lasted(since, if is_ours { 2 * super::SETTLE } else { VERY_SLOW });
    let cause = broken(format!("nothing serves its IngressClass {}", class.name()))
        .detail(format!("it has no address, and no Pod looks like the controller {controller}"));
    let cause = suggest_adopting(engine, cause, class.name(), " --replace");
    let cause = cause.suggest("install that controller, or name another class");
    (!controller.is_empty() && has_waited && may_run(engine, &words) == Some(false)).then_some(cause)
}

/// Charts name these classes by default, and mean whatever controller the cluster has.
fn suggest_adopting(engine: &Engine<'_>, cause: Cause, class: &str, flags: &str) -> Cause {
    let is_usual = ["nginx", "traefik"].contains(&class) && engine.world.list("IngressClass", None).any(is_built_in);
    if !is_usual || may_run(engine, &[class]) == Some(true) {
        return cause;
    }
    cause.suggest(format!("to serve all Ingresses of that class on the nodes: cox ingress adopt {class}{flags}"))
}

/// Whether a Pod looks like an Ingress controller of one of these names. `None` if not all Pods are known.
fn may_run(engine: &Engine<'_>, names: &[&str]) -> Option<bool> {
    let is_controller = |pod: &Object, container: Container<'_>| {
        let words = [pod.name(), container.image()].into_iter().chain(container.args());
        let text = words.collect::<Vec<_>>().join(" ");
        // A plain nginx or HAProxy is a web server.
        let is_server = |name: &str| ["nginx", "haproxy"].contains(&name) && !text.contains("ingress");
        names.iter().any(|name| text.contains(name) && !is_server(name))
    };
    let mut pods = engine.world.list("Pod", None).filter(|pod| pod::is_active(pod));
    let is_found = pods.any(|pod| containers(pod.as_pod().spec()).any(|container| is_controller(pod, container)));
    (is_found || engine.need_everywhere("Pod")).then_some(is_found)
}

/// The ports that the Ingress needs and that something else has on a node.
fn taken_ports(engine: &Engine<'_>, ingress: &Object) -> Vec<Cause> {
    let nodes = engine.world.list("Node", None).filter(|node| node.as_node().is_ready());
    let nodes: Vec<&Object> = nodes.collect();
    let ports: &[&str] = if ingress.as_ingress().spec().tls().is_empty() { &["80"] } else { &["80", "443"] };
    let mut causes = Vec::new();
    for port in ports {
        let blocks =
            |it: &&&Object| it.annotation(BLOCKED_PORTS).is_some_and(|all| all.split(',').any(|it| it == *port));
        let blocked: Vec<&Object> = nodes.iter().filter(blocks).copied().collect();
        let health = if blocked.len() == nodes.len() { Health::Broken } else { Health::Degraded };
        for node in blocked.into_iter().take(MAX_NODES) {
            let taken = |by: &str| {
                let text = format!("port {port} on node {} is taken by {by}", node.name());
                Cause::new(ingress, health, Reason::IngressPortTaken, text)
            };
            causes.push(match holder(engine, node, port) {
                Some(pod) => taken(&format!("the hostPort of Pod {}/{}", pod.namespace(), pod.name()))
                    .detail("that Pod gets the requests for every Ingress on this node")
                    .suggest("remove that hostPort; the Pod Security level baseline forbids host ports"),
                None => taken("a program or a Pod's hostPort")
                    .suggest(format!("run `cox status` on {}, which names it", node.name())),
            });
        }
    }
    causes
}

fn holder<'w>(engine: &Engine<'w>, node: &Object, port: &str) -> Option<&'w Object> {
    engine.need_everywhere("Pod");
    let port = port.parse().ok();
    let is_port = |it: ContainerPort<'_>| {
        it.host_port() == port && or_tcp(it.protocol()) == "TCP" && !it.host_ip().starts_with("127.")
    };
    let mut pods = engine.world.list("Pod", None).filter(|it| it.as_pod().spec().node_name() == node.name());
    pods.find(|it| !pod::has_ended(it) && containers(it.as_pod().spec()).flat_map(|it| it.ports()).any(is_port))
}
