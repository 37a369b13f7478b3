//! The node ports of a Service, the one for health checks among them (upstream's `service/storage/alloc.go`).

use api::object::child_mut;
use api::{FieldError, Object, Path, Status, object};
use json::{Value, json};

use super::pool::{Pool, Refused};
use super::service::{invalid, is};

/// Gives a Service the node ports that it lacks. What is taken newly is added to `held`.
pub fn give(
    pool: &mut Pool,
    new: &mut Object,
    old: Option<&Object>,
    is_dry_run: bool,
    held: &mut Vec<u128>,
) -> Result<(), Status> {
    let mut source = Source { pool, held, is_dry_run };
    if is(new, "NodePort") || is(new, "LoadBalancer") {
        let is_given = is(new, "NodePort")
            || object::at(new, &["spec", "allocateLoadBalancerNodePorts"]).and_then(Value::as_bool) != Some(false);
        let mut ports = match child_mut(new, "spec").get_mut("ports") {
            Some(Value::Array(ports)) => std::mem::take(ports),
            _ => Vec::new(),
        };
        let given = match old {
            None => first(&mut source, &mut ports, is_given),
            Some(old) => next(&mut source, &mut ports, &numbers(old), is_given),
        };
        if let Some(Value::Array(list)) = child_mut(new, "spec").get_mut("ports") {
            *list = ports;
        }
        given.map_err(|refused| match refused {
            Refusal::Field(error) => invalid(new, &[*error]),
            Refusal::Other(status) => *status,
        })?;
    }
    if needs_health_port(new) && !old.is_some_and(needs_health_port) {
        health_port(&mut source, new)?;
    }
    Ok(())
}

enum Refusal {
    Field(Box<FieldError>),
    Other(Box<Status>),
}

/// Where node ports come from.
struct Source<'s> {
    pool: &'s mut Pool,
    held: &'s mut Vec<u128>,
    is_dry_run: bool,
}

impl Source<'_> {
    /// Takes the number that was asked for, or says why it cannot be had. A dry run is not told that the number is out
    /// of the range, as upstream.
    fn take(&mut self, number: i64) -> Result<(), String> {
        // Ports are written with 32 bits, and a negative one is none of the pool's.
        let key = number as u128;
        match self.pool.reserve(key) {
            Err(Refused::OutOfRange) if self.is_dry_run => Ok(()),
            Err(Refused::OutOfRange) => {
                let range = self.pool.range();
                Err(format!("provided port is not in the valid range. The range of valid ports is {range}"))
            }
            Err(Refused::InUse) => Err("provided port is already allocated".to_owned()),
            Ok(()) => {
                self.held.push(key);
                Ok(())
            }
        }
    }

    fn any(&mut self) -> Option<i64> {
        let number = self.pool.pick(uuid::Uuid::new_v4().as_u128())?;
        self.held.push(number);
        i64::try_from(number).ok()
    }

    /// What the port at `i` asks for.
    fn take_for(&mut self, number: i64, i: usize) -> Result<(), Refusal> {
        let path = || Path::new("spec").child("ports").index(i).child("nodePort");
        self.take(number).map_err(|why| Refusal::Field(Box::new(FieldError::invalid(&path(), number, why))))
    }

    fn any_for_port(&mut self) -> Result<i64, Refusal> {
        let full = || Status::internal("failed to allocate a nodePort: range is full");
        self.any().ok_or_else(|| Refusal::Other(Box::new(full())))
    }
}

fn int(port: &Value, key: &str) -> i64 {
    port.get(key).and_then(Value::as_i64).unwrap_or(0)
}

fn set(port: &mut Value, number: i64) {
    if let Value::Object(port) = port {
        port.insert("nodePort", json!(number));
    }
}

/// The node ports of a Service, without the one for health checks.
fn numbers(service: &Object) -> Vec<i64> {
    let ports = object::at(service, &["spec", "ports"]).and_then(Value::as_array).into_iter().flatten();
    ports.map(|port| int(port, "nodePort")).filter(|number| *number != 0).collect()
}

/// Of a new Service, the protocols of one port share a node port.
fn first(source: &mut Source<'_>, ports: &mut [Value], is_given: bool) -> Result<(), Refusal> {
    let mut given: Vec<(i64, i64)> = Vec::new();
    for i in 0..ports.len() {
        let (port, asked) = (int(&ports[i], "port"), int(&ports[i], "nodePort"));
        if asked == 0 && !is_given {
            continue;
        }
        if let Some((_, shared)) = given.iter().find(|(known, _)| *known == port) {
            match asked {
                0 => set(&mut ports[i], *shared),
                asked if asked != *shared => source.take_for(asked, i)?,
                _ => {}
            }
            continue;
        }
        let wanted = ports.iter().filter(|other| int(other, "port") == port).map(|other| int(other, "nodePort"));
        let number = match wanted.into_iter().find(|number| *number != 0) {
            Some(number) => source.take_for(number, i).map(|()| number)?,
            None => source.any_for_port()?,
        };
        set(&mut ports[i], number);
        given.push((port, number));
    }
    Ok(())
}

/// Of a changed Service, a port gets what it asks for, if that is not its own already.
fn next(source: &mut Source<'_>, ports: &mut [Value], own: &[i64], is_given: bool) -> Result<(), Refusal> {
    let mut taken: Vec<i64> = own.to_vec();
    let mut seen: Vec<(String, i64)> = Vec::new();
    for (i, port) in ports.iter_mut().enumerate() {
        let number = match int(port, "nodePort") {
            0 if !is_given => continue,
            0 => source.any_for_port()?,
            asked => {
                if !taken.contains(&asked) {
                    source.take_for(asked, i)?;
                    taken.push(asked);
                }
                asked
            }
        };
        set(port, number);
        let protocol = port.get("protocol").and_then(Value::as_str).unwrap_or_default().to_owned();
        let pair = (protocol, number);
        if seen.contains(&pair) {
            let message = format!("duplicate nodePort: {{{} {}}}", pair.0, pair.1);
            return Err(Refusal::Other(Box::new(Status::unexpected(message))));
        }
        seen.push(pair);
    }
    Ok(())
}

/// Load balancers that send traffic to nodes with endpoints only ask them on a port of its own.
fn needs_health_port(service: &Object) -> bool {
    is(service, "LoadBalancer") && object::str_at(service, &["spec", "externalTrafficPolicy"]) == "Local"
}

fn health_port(source: &mut Source<'_>, new: &mut Object) -> Result<(), Status> {
    const KEY: &str = "healthCheckNodePort";
    let asked = object::at(new, &["spec", KEY]).and_then(Value::as_i64).unwrap_or(0);
    if asked != 0 {
        let refused =
            |why| Status::internal(format!("failed to allocate requested HealthCheck NodePort {asked}: {why}"));
        return source.take(asked).map_err(refused);
    }
    let full = || Status::internal("failed to allocate a HealthCheck NodePort 0: range is full");
    let number = source.any().ok_or_else(full)?;
    child_mut(new, "spec").insert(KEY.to_owned(), json!(number));
    Ok(())
}
