//! FlowSchemas: which requests they match, and how they divide them into flows.

use api::{Object, object};
use apiserver_auth::Attributes;
use views::List;
use views::flowcontrol::v1::{self, FlowSchema, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule};

/// The spec of a FlowSchema.
#[derive(Clone, Debug)]
pub(crate) struct Schema {
    pub name: String,
    pub uid: String,
    pub level: String,
    pub precedence: i64,
    distinguisher: Distinguisher,
    rules: Vec<Rule>,
}

#[derive(Clone, Copy, Debug)]
enum Distinguisher {
    None,
    User,
    Namespace,
}

#[derive(Clone, Debug)]
struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<ResourceRule>,
    paths: Vec<PathRule>,
}

#[derive(Clone, Debug)]
enum Subject {
    User(String),
    Group(String),
    ServiceAccount { namespace: String, name: String },
}

#[derive(Clone, Debug)]
struct ResourceRule {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster_scope: bool,
}

#[derive(Clone, Debug)]
struct PathRule {
    verbs: Vec<String>,
    urls: Vec<String>,
}

fn owned<'a>(list: List<'a, &'a str>) -> Vec<String> {
    list.iter().map(str::to_owned).collect()
}

fn is(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

fn has(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| is(pattern, value))
}

impl Schema {
    /// Reads an object that the API has validated and defaulted.
    pub fn read(schema: &Object) -> Self {
        let spec = FlowSchema::of_map(schema).spec();
        Self {
            name: object::name(schema).to_owned(),
            uid: object::uid(schema).to_owned(),
            level: spec.priority_level_configuration().name().to_owned(),
            precedence: spec.matching_precedence().unwrap_or(1000),
            distinguisher: match spec.distinguisher_method().type_() {
                "ByUser" => Distinguisher::User,
                "ByNamespace" => Distinguisher::Namespace,
                _ => Distinguisher::None,
            },
            rules: spec.rules().iter().map(Rule::read).collect(),
        }
    }

    pub fn matches(&self, request: &Attributes<'_>) -> bool {
        self.rules.iter().any(|rule| rule.matches(request))
    }

    /// What tells the request's flow from the schema's other flows.
    pub fn distinguisher<'a>(&self, request: &Attributes<'a>) -> &'a str {
        match self.distinguisher {
            Distinguisher::None => "",
            Distinguisher::User => &request.user.name,
            Distinguisher::Namespace => request.namespace,
        }
    }
}

impl Rule {
    fn read(rule: PolicyRulesWithSubjects<'_>) -> Self {
        let subject = |subject: v1::Subject<'_>| match subject.kind() {
            "User" => Subject::User(subject.user().name().to_owned()),
            "Group" => Subject::Group(subject.group().name().to_owned()),
            _ => Subject::ServiceAccount {
                namespace: subject.service_account().namespace().to_owned(),
                name: subject.service_account().name().to_owned(),
            },
        };
        let resource = |rule: ResourcePolicyRule<'_>| ResourceRule {
            verbs: owned(rule.verbs()),
            groups: owned(rule.api_groups()),
            resources: owned(rule.resources()),
            namespaces: owned(rule.namespaces()),
            cluster_scope: rule.cluster_scope().unwrap_or(false),
        };
        let path = |rule: NonResourcePolicyRule<'_>| PathRule {
            verbs: owned(rule.verbs()),
            urls: owned(rule.non_resource_urls()),
        };
        Self {
            subjects: rule.subjects().iter().map(subject).collect(),
            resources: rule.resource_rules().iter().map(resource).collect(),
            paths: rule.non_resource_rules().iter().map(path).collect(),
        }
    }

    fn matches(&self, request: &Attributes<'_>) -> bool {
        let user = request.user;
        let is_subject = |subject: &Subject| match subject {
            Subject::User(name) => is(name, &user.name),
            Subject::Group(name) => name == "*" || user.in_group(name),
            Subject::ServiceAccount { namespace, name } => {
                user.service_account_name().is_some_and(|account| account.0 == namespace && is(name, account.1))
            }
        };
        self.subjects.iter().any(is_subject)
            && match request.is_resource {
                true => self.resources.iter().any(|rule| rule.matches(request)),
                false => self.paths.iter().any(|rule| rule.matches(request)),
            }
    }
}

impl ResourceRule {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let is_resource = |pattern: &String| {
            pattern == "*"
                || pattern.split_once('/').unwrap_or((pattern, "")) == (request.resource, request.subresource)
        };
        let is_in_scope =
            if request.namespace.is_empty() { self.cluster_scope } else { has(&self.namespaces, request.namespace) };
        is_in_scope
            && has(&self.verbs, request.verb)
            && has(&self.groups, request.group)
            && self.resources.iter().any(is_resource)
    }
}

impl PathRule {
    /// A URL also covers the paths below it, with or without a trailing `/*`.
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let covers = |url: &String| {
            let parent = url.trim_end_matches('*').trim_end_matches('/');
            is(url, request.path) || request.path.strip_prefix(parent).is_some_and(|rest| rest.starts_with('/'))
        };
        has(&self.verbs, request.verb) && self.urls.iter().any(covers)
    }
}
