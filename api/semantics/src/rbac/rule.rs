//! One policy rule: what it allows, and whether other rules cover it.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Deserializer, Serialize};

use super::Request;

/// `rbac.authorization.k8s.io/v1 PolicyRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    #[serde(rename = "nonResourceURLs", deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub verbs: Vec<String>,
}

/// Deserializes a list that may be null.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

fn has(set: &[String], wanted: &str) -> bool {
    set.iter().any(|s| s == wanted)
}

fn has_or_all(set: &[String], wanted: &str) -> bool {
    set.iter().any(|s| s == wanted || s == "*")
}

fn has_every(set: &[String], wanted: &[String]) -> bool {
    // Rules may be as long as a request.
    if set.len() > FEW && wanted.len() > FEW {
        let set: HashSet<&String> = set.iter().collect();
        return wanted.iter().all(|w| set.contains(w));
    }
    wanted.iter().all(|w| has(set, w))
}

/// Lists up to this long are searched item by item.
const FEW: usize = 16;

impl Rule {
    /// Copies a rule from its view.
    pub fn of(rule: views::rbac::v1::PolicyRule<'_>) -> Self {
        let list = |items: views::List<'_, &str>| items.iter().map(str::to_owned).collect();
        Self {
            api_groups: list(rule.api_groups()),
            resources: list(rule.resources()),
            non_resource_urls: list(views::Field::read(&rule.json()["nonResourceURLs"])),
            resource_names: list(rule.resource_names()),
            verbs: list(rule.verbs()),
        }
    }

    /// Whether the rule allows the request.
    pub fn allows(&self, request: &Request<'_>) -> bool {
        if !self.has_verb(request.verb) {
            return false;
        }
        if !request.is_resource {
            return self.non_resource_urls.iter().any(|url| url_matches(url, request.path));
        }
        self.has_group(request.group)
            && self.has_resource(request.resource, request.subresource)
            && (self.resource_names.is_empty() || has(&self.resource_names, request.name))
    }

    /// Whether it lists the verb or a wildcard.
    pub fn has_verb(&self, verb: &str) -> bool {
        has_or_all(&self.verbs, verb)
    }

    /// Whether it lists the API group or a wildcard.
    pub fn has_group(&self, group: &str) -> bool {
        has_or_all(&self.api_groups, group)
    }

    /// Whether it lists the resource or a wildcard. `subresource` is empty for the resource itself.
    pub fn has_resource(&self, resource: &str, subresource: &str) -> bool {
        self.resources.iter().any(|listed| resource_matches(listed, resource, subresource))
    }

    /// The rules of one verb, resource and name, or one verb and path, that together are this one.
    pub fn breakdown(&self) -> Vec<Self> {
        let one = |text: &String| vec![text.clone()];
        let mut out = Vec::new();
        let names: Vec<Vec<String>> = if self.resource_names.is_empty() {
            vec![Vec::new()]
        } else {
            self.resource_names.iter().map(one).collect()
        };
        for group in &self.api_groups {
            for resource in &self.resources {
                for verb in &self.verbs {
                    out.extend(names.iter().map(|name| Self {
                        api_groups: one(group),
                        resources: one(resource),
                        verbs: one(verb),
                        resource_names: name.clone(),
                        non_resource_urls: Vec::new(),
                    }));
                }
            }
        }
        for url in &self.non_resource_urls {
            for verb in &self.verbs {
                out.push(Self { non_resource_urls: one(url), verbs: one(verb), ..Self::default() });
            }
        }
        out
    }

    /// Whether this rule allows all that `part`, one of a [`Rule::breakdown`], does.
    fn covers(&self, part: &Self) -> bool {
        let verbs = has(&self.verbs, "*") || has_every(&self.verbs, &part.verbs);
        let groups = has(&self.api_groups, "*") || has_every(&self.api_groups, &part.api_groups);
        let names = self.resource_names.is_empty()
            || (!part.resource_names.is_empty() && has_every(&self.resource_names, &part.resource_names));
        let urls = part.non_resource_urls.iter().all(|p| self.non_resource_urls.iter().any(|o| url_covers(o, p)));
        verbs && groups && names && urls && part.resources.iter().all(|r| self.covers_resource(r))
    }

    fn covers_resource(&self, resource: &str) -> bool {
        has_or_all(&self.resources, resource)
            || resource.split_once('/').is_some_and(|(_, sub)| has(&self.resources, &format!("*/{sub}")))
    }

    /// Upstream's short form, `{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}`.
    pub fn compact(&self) -> String {
        let parts = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];
        let shown = parts.iter().filter(|(_, values)| !values.is_empty());
        let shown: Vec<String> = shown.map(|(name, values)| format!("{name}:{}", quoted(values))).collect();
        format!("{{{}}}", shown.join(", "))
    }
}

/// A list of texts as Go's `%q` shows it.
pub fn quoted(values: &[String]) -> String {
    format!("[{}]", values.iter().map(|v| format!("{v:?}")).collect::<Vec<_>>().join(" "))
}

fn resource_matches(rule: &str, resource: &str, subresource: &str) -> bool {
    if rule == "*" {
        return true;
    }
    // As upstream, compare with the joined name: an access review may have `pods/status` as its resource.
    if subresource.is_empty() {
        return rule == resource;
    }
    let owner = rule.strip_suffix(subresource).and_then(|rest| rest.strip_suffix('/'));
    owner.is_some_and(|owner| owner == "*" || owner == resource)
}

fn url_matches(rule: &str, path: &str) -> bool {
    rule == "*" || url_covers(rule, path)
}

fn url_covers(owner: &str, path: &str) -> bool {
    owner == path || (owner.ends_with('*') && path.starts_with(owner.trim_end_matches('*')))
}

/// What of `wanted` the rules `held` do not allow, broken down. Empty when they allow all of it.
pub fn uncovered(held: &[&Rule], wanted: &[Rule]) -> Vec<Rule> {
    let parts = wanted.iter().flat_map(Rule::breakdown);
    parts.filter(|part| !held.iter().any(|rule| rule.covers(part))).collect()
}

/// Parts of a rule that are looked at one by one when somebody grants it. A few hundred bytes can say billions.
const MOST_PARTS: usize = 1_000_000;

/// What of `wanted` the rules `held` do not allow: a rule for each resource and name with the verbs that are lacking,
/// and one for each path and verb. A rule that has more parts than can be looked at is lacking as a whole, unless one
/// that is held allows all of it.
pub fn lacking(held: &[&Rule], wanted: &[Rule]) -> Vec<Rule> {
    let mut found = Lacking::default();
    for rule in wanted.iter().filter(|rule| !held.iter().any(|held| held.covers(rule))) {
        found.of(held, rule);
    }
    found.rules
}

#[derive(Default)]
struct Lacking<'r> {
    rules: Vec<Rule>,
    /// Where the rule for a group, resource and name is.
    places: HashMap<(&'r str, &'r str, Option<&'r str>), usize>,
}

impl<'r> Lacking<'r> {
    fn of(&mut self, held: &[&Rule], rule: &'r Rule) {
        let lengths = [&rule.api_groups, &rule.resources, &rule.resource_names].map(|list| list.len().max(1));
        let places = lengths.into_iter().fold(1, usize::saturating_mul).saturating_add(rule.non_resource_urls.len());
        if places.saturating_mul(rule.verbs.len()) > MOST_PARTS {
            return self.rules.push(rule.clone());
        }
        let paths = Rule { api_groups: Vec::new(), ..rule.clone() };
        self.rules.extend(uncovered(held, &[paths]));
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let covers = |held: &&&Rule| has_or_all(&held.api_groups, group) && held.covers_resource(resource);
                let held: Vec<&Rule> = held.iter().filter(covers).copied().collect();
                if rule.resource_names.is_empty() {
                    self.of_resource(&held, rule, group, resource, None);
                }
                for name in &rule.resource_names {
                    self.of_resource(&held, rule, group, resource, Some(name));
                }
            }
        }
    }

    /// `held` are the rules about the resource.
    fn of_resource(
        &mut self,
        held: &[&Rule],
        rule: &'r Rule,
        group: &'r str,
        resource: &'r str,
        name: Option<&'r str>,
    ) {
        let named =
            |held: &&&Rule| held.resource_names.is_empty() || name.is_some_and(|n| has(&held.resource_names, n));
        let held: Vec<&Rule> = held.iter().filter(named).copied().collect();
        let lacks = |verb: &&String| !held.iter().any(|held| has_or_all(&held.verbs, verb));
        let mut verbs = rule.verbs.iter().filter(lacks).cloned().peekable();
        if verbs.peek().is_none() {
            return;
        }
        let place = *self.places.entry((group, resource, name)).or_insert_with(|| {
            let one = |text: &str| vec![text.to_owned()];
            let resource_names = name.map(one).unwrap_or_default();
            self.rules.push(Rule {
                api_groups: one(group),
                resources: one(resource),
                resource_names,
                ..Rule::default()
            });
            self.rules.len() - 1
        });
        self.rules[place].verbs.extend(verbs);
    }
}
