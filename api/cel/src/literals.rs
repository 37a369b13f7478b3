//! What cel-go's validators find in an expression whose types are right: literals that mean nothing.

use crate::ast::{Expr, Kind, Literal};
use crate::check::Checked;
use crate::functions::{Library, format};
use crate::source::Issues;
use crate::time::Time;
use crate::types::Type;

pub fn check(checked: &Checked, library: &Library) -> Issues {
    let mut issues = Issues::default();
    let mut report = |at: &Expr, message: String| issues.report(checked.ast.offset(at.id), message);
    checked.ast.root.walk("format", false, &mut |expr, in_format| match &expr.kind {
        Kind::Call { function, args, .. } => {
            if let Some(literal) = args.first().filter(|arg| is_nonsense(function, arg, library)) {
                report(literal, format!("invalid {function} argument"));
            }
            if function == "format" {
                let wrong = format::check(expr, &|arg| checked.ty(arg).clone());
                wrong.into_iter().for_each(|(at, message)| report(at, message));
            }
        }
        Kind::List(elements) if !in_format => {
            let types =
                elements.iter().map(|element| (&element.value, unwrap(checked.ty(&element.value), element.optional)));
            others(types).take(1).for_each(|(at, message)| report(at, message));
        }
        Kind::Map(entries) if !in_format => {
            let keys = entries.iter().map(|entry| (&entry.key, checked.ty(&entry.key)));
            let values = entries.iter().map(|entry| (&entry.value, unwrap(checked.ty(&entry.value), entry.optional)));
            others(keys).chain(others(values)).for_each(|(at, message)| report(at, message));
        }
        _ => {}
    });
    issues
}

fn unwrap(ty: &Type, optional: bool) -> &Type {
    match ty {
        Type::Optional(inner) if optional => inner,
        other => other,
    }
}

/// Those that are not of the first one's type; dyn is one of its own here.
fn others<'e>(mut types: impl Iterator<Item = (&'e Expr, &'e Type)>) -> impl Iterator<Item = (&'e Expr, String)> {
    let first = types.next();
    types.filter_map(move |(expr, ty)| {
        let (_, first) = first.filter(|(_, first)| *first != ty)?;
        Some((expr, format!("expected type '{first}' but found '{ty}'")))
    })
}

/// Whether a literal is nothing that the function can read.
fn is_nonsense(function: &str, arg: &Expr, library: &Library) -> bool {
    let Kind::Literal(literal) = &arg.kind else { return false };
    match (function, literal) {
        ("duration", Literal::String(text)) => util::duration::parse(text).is_err(),
        ("duration", _) => true,
        ("timestamp", Literal::String(text)) => {
            Time::parse(text).is_none_or(|time| Time::new(time.seconds, time.nanos, time.offset).is_err())
        }
        ("timestamp", Literal::Int(seconds)) => Time::new(*seconds, 0, 0).is_err(),
        ("matches", Literal::String(pattern)) => (library.regexp)(pattern).is_err(),
        _ => false,
    }
}
