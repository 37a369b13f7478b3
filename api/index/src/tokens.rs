//! Labels and selectors as tokens: the hashes of a namespace, of a label's key, and of a key with its value.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::LazyLock;

use api::labels::{Operator, Selector};

/// The most requirements of one selector that are indexed.
const MAX_CLAUSES: usize = 16;
/// The most combinations of values that are indexed for a selector with several `In` requirements.
const MAX_COMBINATIONS: usize = 16;
/// The most alternatives of one requirement that are indexed. Each costs an entry in every index, under its lock.
const MAX_ALTERNATIVES: usize = 64;

/// Has a random key, so that users cannot choose labels that collide. A collision would only add candidates.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

fn hash(value: impl Hash) -> u64 {
    HASHER.hash_one(value)
}

fn namespace_token(namespace: &str) -> u64 {
    hash((0_u8, namespace))
}

fn key_token(key: &str) -> u64 {
    hash((1_u8, key))
}

fn label_token(key: &str, value: &str) -> u64 {
    hash((2_u8, key, value))
}

fn sorted(mut tokens: Vec<u64>) -> Vec<u64> {
    tokens.sort_unstable();
    tokens.dedup();
    tokens
}

/// `None` if there are more than [`MAX_ALTERNATIVES`]. It does not read the rest then.
fn alternatives(tokens: impl Iterator<Item = u64>) -> Option<Vec<u64>> {
    let tokens: Vec<u64> = tokens.take(MAX_ALTERNATIVES + 1).collect();
    (tokens.len() <= MAX_ALTERNATIVES).then_some(tokens)
}

/// The namespace and labels of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSet {
    namespace: u64,
    /// Sorted, and includes `namespace`.
    pub(crate) tokens: Vec<u64>,
}

impl LabelSet {
    /// The namespace of a cluster-scoped object is empty. The order of the labels does not matter.
    pub fn new<K: AsRef<str>, V: AsRef<str>>(namespace: &str, labels: impl IntoIterator<Item = (K, V)>) -> Self {
        let namespace = namespace_token(namespace);
        let mut tokens = Vec::with_capacity(16);
        tokens.push(namespace);
        for (key, value) in labels {
            tokens.extend([key_token(key.as_ref()), label_token(key.as_ref(), value.as_ref())]);
        }
        Self { namespace, tokens: sorted(tokens) }
    }

    /// The same for equal sets. The high bits depend on the namespace alone, so its groups are adjacent when sorted.
    pub(crate) fn group(&self) -> u64 {
        const LABEL_BITS: u64 = (1 << 40) - 1;
        (self.namespace & !LABEL_BITS) | (hash(&self.tokens) & LABEL_BITS)
    }
}

/// What an object must have for a selector to match it. Leaving out a requirement is safe: it only adds candidates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Required {
    /// An object needs one token of each clause.
    clauses: Vec<Vec<u64>>,
}

impl Required {
    /// Every object of every namespace.
    pub fn everything() -> Self {
        Self { clauses: Vec::new() }
    }

    /// No object, as for a missing selector.
    pub fn nothing() -> Self {
        Self::everything().clause(Vec::new())
    }

    /// Every object of one namespace.
    pub fn in_namespace(namespace: &str) -> Self {
        Self::in_namespaces([namespace])
    }

    /// Every object of these namespaces. A long list stands for all namespaces.
    pub fn in_namespaces(namespaces: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        match alternatives(namespaces.into_iter().map(|name| namespace_token(name.as_ref()))) {
            Some(tokens) => Self::everything().clause(tokens),
            None => Self::everything(),
        }
    }

    /// Also requires all of these labels, as `matchLabels` or a Service's selector does.
    #[must_use]
    pub fn labels<K: AsRef<str>, V: AsRef<str>>(self, labels: impl IntoIterator<Item = (K, V)>) -> Self {
        labels.into_iter().fold(self, |all, (key, value)| all.one_of(key.as_ref(), [value]))
    }

    /// Also requires that the label has one of these values. A long list requires only that the label exists.
    #[must_use]
    pub fn one_of(self, key: &str, values: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        match alternatives(values.into_iter().map(|value| label_token(key, value.as_ref()))) {
            Some(tokens) => self.clause(tokens),
            None => self.exists(key),
        }
    }

    /// Also requires that the label exists.
    #[must_use]
    pub fn exists(self, key: &str) -> Self {
        self.clause(vec![key_token(key)])
    }

    /// Also requires one item of `matchExpressions`.
    #[must_use]
    pub fn expression(self, key: &str, operator: &str, values: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        match operator {
            "In" => self.one_of(key, values),
            "Exists" => self.exists(key),
            _ => self,
        }
    }

    /// Also requires what a parsed selector does.
    #[must_use]
    pub fn selector(self, selector: &Selector) -> Self {
        if *selector == Selector::nothing() {
            return Self::nothing();
        }
        selector.requirements().iter().fold(self, |all, it| match it.operator() {
            Operator::Equals | Operator::DoubleEquals | Operator::In => all.one_of(it.key(), it.values()),
            Operator::Exists | Operator::GreaterThan | Operator::LessThan => all.exists(it.key()),
            Operator::NotEquals | Operator::NotIn | Operator::DoesNotExist => all,
        })
    }

    fn clause(mut self, tokens: Vec<u64>) -> Self {
        self.clauses.push(sorted(tokens));
        self
    }

    /// Sorted lists of tokens, of which a matching object has at least one in full. Their total size is bounded,
    /// because the clauses that would exceed a limit are left out.
    pub(crate) fn combinations(&self) -> Vec<Vec<u64>> {
        let mut clauses: Vec<&Vec<u64>> = self.clauses.iter().collect();
        // The namespace is never left out, so a name is enough as a key.
        let first = self.clauses.first();
        clauses.sort_unstable_by_key(|clause| (clause.len(), Some(*clause) != first, *clause));
        clauses.dedup();
        let mut combinations: Vec<Vec<u64>> = vec![Vec::new()];
        for clause in clauses.into_iter().take(MAX_CLAUSES) {
            if combinations.len() > 1 && combinations.len().saturating_mul(clause.len()) > MAX_COMBINATIONS {
                break;
            }
            let mut longer = Vec::with_capacity(combinations.len() * clause.len());
            for start in &combinations {
                longer.extend(clause.iter().map(|token| [start.as_slice(), &[*token]].concat()));
            }
            combinations = longer;
        }
        combinations.into_iter().map(sorted).collect()
    }
}
