//! Tests of both indexes: against a plain scan, and how their work grows.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::collections::BTreeMap;

use api::labels::Selector;
use fastrand::Rng;

use crate::{LabelSet, ObjectIndex, Required, SelectorIndex};

thread_local! {
    pub static LOOKUPS: Cell<usize> = const { Cell::new(0) };
}

struct Object {
    namespace: String,
    labels: BTreeMap<String, String>,
}

impl Object {
    fn random(rng: &mut Rng) -> Self {
        let labels = (0..rng.usize(..5)).map(|_| (format!("k{}", rng.u8(..4)), format!("v{}", rng.u8(..3)))).collect();
        Self { namespace: format!("ns{}", rng.u8(..2)), labels }
    }

    fn set(&self) -> LabelSet {
        LabelSet::new(&self.namespace, &self.labels)
    }
}

struct Query {
    namespace: Option<String>,
    selector: Selector,
    is_positive: bool,
}

impl Query {
    fn random(rng: &mut Rng) -> Self {
        let (mut parts, mut is_positive) = (Vec::new(), true);
        for _ in 0..rng.usize(..4) {
            let (key, one, other, kind) = (rng.u8(..4), rng.u8(..3), rng.u8(..3), rng.u8(..7));
            is_positive &= kind < 5;
            parts.push(match kind {
                0..=2 => format!("k{key}=v{one}"),
                3 => format!("k{key} in (v{one},v{other})"),
                4 => format!("k{key}"),
                5 => format!("k{key} notin (v{one})"),
                _ => format!("!k{key}"),
            });
        }
        let selector = if rng.u8(..20) == 0 { Selector::nothing() } else { Selector::parse(&parts.join(",")).unwrap() };
        Self { namespace: rng.bool().then(|| format!("ns{}", rng.u8(..2))), selector, is_positive }
    }

    fn required(&self) -> Required {
        self.namespace.as_deref().map_or_else(Required::everything, Required::in_namespace).selector(&self.selector)
    }

    fn matches(&self, object: &Object) -> bool {
        self.namespace.as_ref().is_none_or(|it| *it == object.namespace) && self.selector.matches(&object.labels)
    }
}

#[test]
fn both_indexes_agree_with_a_scan_through_random_changes() {
    let mut matches = 0;
    for seed in 0..10 {
        let mut rng = Rng::with_seed(seed);
        let (mut objects, mut queries) = (BTreeMap::<u8, Object>::new(), BTreeMap::<u8, Query>::new());
        let (mut by_label, mut by_selector) = (ObjectIndex::<u8>::default(), SelectorIndex::<u8>::default());
        for _ in 0..200 {
            let key = rng.u8(..30);
            if let Some(old) = objects.remove(&key) {
                by_label.remove(&old.set(), key);
            }
            if let Some(old) = queries.remove(&key) {
                by_selector.remove(&old.required(), &key);
            }
            let (object, query) = (Object::random(&mut rng), Query::random(&mut rng));

            let scanned: Vec<&u8> = objects.keys().filter(|key| query.matches(&objects[*key])).collect();
            let mut found = by_label.candidates(&query.required());
            found.retain(|key| query.is_positive || query.matches(&objects[*key]));
            assert_eq!(found, scanned, "seed {seed}: {}", query.selector);
            matches += scanned.len();

            let scanned: Vec<&u8> = queries.keys().filter(|key| queries[*key].matches(&object)).collect();
            let mut found = by_selector.candidates(&object.set());
            found.retain(|key| queries[*key].is_positive || queries[*key].matches(&object));
            assert_eq!(found, scanned, "seed {seed}: {:?}", object.labels);

            if rng.u8(..4) > 0 {
                by_label.insert(&object.set(), key);
                by_selector.insert(&query.required(), &key);
                objects.insert(key, object);
                queries.insert(key, query);
            }
        }
        objects.iter().for_each(|(key, object)| by_label.remove(&object.set(), *key));
        queries.iter().for_each(|(key, query)| by_selector.remove(&query.required(), key));
        assert!(by_label.is_empty() && by_selector.is_empty(), "seed {seed}");
    }
    assert!(matches > 1000, "{matches}");
}

/// The labels of a chart's Pods, of which only `instance` tells apps apart.
fn chart(app: usize) -> [(&'static str, String); 3] {
    [("instance", format!("app-{app}")), ("managed-by", "Helm".to_owned()), ("name", "postgresql".to_owned())]
}

#[test]
fn shared_labels_cost_no_more_lookups_among_ten_times_the_apps() {
    for apps in [100, 1000] {
        let (mut by_label, mut by_selector) = (ObjectIndex::<usize>::default(), SelectorIndex::<usize>::default());
        for app in 0..apps {
            by_label.insert(&LabelSet::new("ns", chart(app)), app);
            by_selector.insert(&Required::in_namespace("ns").labels(chart(app)), &app);
        }
        let shared = Required::in_namespace("ns").exists("name");
        assert_eq!(by_label.candidates_within(&shared, apps).unwrap().len(), apps);
        assert!(by_label.candidates_within(&shared, apps - 1).is_none());
        for app in 0..apps {
            LOOKUPS.set(0);
            assert_eq!(by_label.candidates(&Required::in_namespace("ns").labels(chart(app))), [&app]);
            assert_eq!(by_selector.candidates(&LabelSet::new("ns", chart(app))), [&app]);
            assert!(LOOKUPS.get() <= 80, "{} lookups among {apps} apps", LOOKUPS.get());
        }
    }
}

#[test]
fn a_huge_selector_is_indexed_in_part_and_still_found() {
    let values: Vec<String> = (0..50).map(|number| format!("v{number}")).collect();
    let keys: Vec<String> = (0..50).map(|number| format!("k{number}")).collect();
    let required = keys.iter().fold(Required::in_namespace("ns"), |all, key| all.one_of(key, &values));
    assert_eq!(required.combinations().len(), values.len());
    let labels = LabelSet::new("ns", keys.iter().zip(&values));
    let (mut by_label, mut by_selector) = (ObjectIndex::<u8>::default(), SelectorIndex::<u8>::default());
    by_label.insert(&labels, 1);
    by_selector.insert(&required, &2);
    assert_eq!(by_label.candidates(&required), [&1]);
    assert_eq!(by_selector.candidates(&labels), [&2]);
}

#[test]
fn equal_keys_and_huge_selectors_of_two_namespaces_stay_apart() {
    let labels: Vec<(String, &str)> = (0..200).map(|number| (format!("k{number}"), "v")).collect();
    let [one, other] = ["a", "b"].map(|namespace| Required::in_namespace(namespace).labels(labels.clone()));
    let mut index = SelectorIndex::<u8>::default();
    index.insert(&one, &1);
    index.insert(&other, &1);
    index.remove(&one, &1);
    assert!(index.candidates(&LabelSet::new("a", labels.clone())).is_empty());
    assert_eq!(index.candidates(&LabelSet::new("b", labels)), [&1]);
}

#[test]
fn a_long_list_of_values_or_namespaces_costs_one_entry() {
    let many = || (0..200_000).map(|number| format!("v{number}"));
    let labels = LabelSet::new("v199999", [("app", "v199999")]);
    for required in [Required::in_namespace("v199999").one_of("app", many()), Required::in_namespaces(many())] {
        assert_eq!(required.combinations().len(), 1);
        let (mut by_label, mut by_selector) = (ObjectIndex::<u8>::default(), SelectorIndex::<u8>::default());
        by_label.insert(&labels, 1);
        by_selector.insert(&required, &2);
        assert_eq!(by_label.candidates(&required), [&1]);
        assert_eq!(by_selector.candidates(&labels), [&2]);
    }
}

#[test]
fn many_labels_and_many_selectors_cost_their_sum() {
    const COUNT: usize = 1000;
    let labels: Vec<(String, &str)> = (0..COUNT).map(|number| (format!("k{number}"), "v")).collect();
    let mut index = SelectorIndex::<usize>::default();
    for (position, pair) in labels.windows(2).enumerate() {
        index.insert(&Required::in_namespace("ns").labels(pair.to_vec()), &position);
    }
    LOOKUPS.set(0);
    assert_eq!(index.candidates(&LabelSet::new("ns", labels)).len(), COUNT - 1);
    assert!(LOOKUPS.get() <= 10 * COUNT, "{} lookups", LOOKUPS.get());
}
