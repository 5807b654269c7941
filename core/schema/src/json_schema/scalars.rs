//! The keywords of JSON Schema whose value is a number, a string or a boolean, and when one implies another.

use std::cmp::Ordering;

use super::{ARRAY, INTEGER, NUMBER, Node, OBJECT, STRING, Types, type_of};
use crate::json::{Json, Object};

/// Returns the types that a keyword restricts, and the name of its compatibility rule.
pub(super) fn rule(keyword: &str) -> Option<(Types, &'static str)> {
    Some(match keyword {
        "minimum" | "exclusiveMinimum" => (NUMBER, "MINIMUM_INCREASED"),
        "maximum" | "exclusiveMaximum" => (NUMBER, "MAXIMUM_DECREASED"),
        "multipleOf" => (NUMBER, "MULTIPLE_OF_CHANGED"),
        "minLength" => (STRING, "MIN_LENGTH_INCREASED"),
        "maxLength" => (STRING, "MAX_LENGTH_DECREASED"),
        "pattern" => (STRING, "PATTERN_CHANGED"),
        "format" => (STRING, "FORMAT_CHANGED"),
        "minItems" => (ARRAY, "MIN_ITEMS_INCREASED"),
        "maxItems" => (ARRAY, "MAX_ITEMS_DECREASED"),
        "uniqueItems" => (ARRAY, "UNIQUE_ITEMS_ADDED"),
        "minProperties" => (OBJECT, "MIN_PROPERTIES_INCREASED"),
        "maxProperties" => (OBJECT, "MAX_PROPERTIES_DECREASED"),
        _ => return None,
    })
}

/// Checks the type of a keyword's value. The error names the expected type.
pub(super) fn check_value(keyword: &str, value: &Json) -> Result<(), &'static str> {
    match (keyword, value) {
        ("pattern" | "format", Json::String(_))
        | ("uniqueItems" | "exclusiveMinimum" | "exclusiveMaximum", Json::Bool(_)) => Ok(()),
        ("pattern" | "format", _) => Err("a string"),
        ("uniqueItems", _) => Err("true or false"),
        (_, Json::Number(_)) => Ok(()),
        _ => Err("a number"),
    }
}

/// Converts the exclusive bounds of draft 4, which are flags on `minimum` and `maximum`.
pub(super) fn upgrade_bounds(keywords: &mut Object) {
    for (exclusive, inclusive) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        if let Some(&Json::Bool(is_exclusive)) = keywords.get(exclusive) {
            keywords.shift_remove(exclusive);
            let bound = keywords.get(inclusive).filter(|_| is_exclusive).cloned();
            keywords.extend(bound.map(|bound| (exclusive.to_owned(), bound)));
        }
    }
}

/// Returns whether every value of `types` that `writer` accepts satisfies a keyword.
pub(super) fn is_implied(keyword: &str, limit: &Json, writer: &Node, types: Types) -> bool {
    let (one, zero) = (Json::Number("1".into()), Json::Number("0".into()));
    let own = |keyword: &str| writer.scalars.get(keyword);
    let inside = if keyword.starts_with("min") || keyword.ends_with("Minimum") {
        Ordering::Greater
    } else {
        Ordering::Less
    };
    let reaches = |value: &Json| compare(value, limit) != inside.reverse();
    let satisfies = |value: &Json| match keyword.starts_with("exclusive") {
        true => compare(value, limit) == inside,
        false => reaches(value),
    };
    let has_bound = match keyword {
        "pattern" | "format" => return own(keyword) == Some(limit),
        "uniqueItems" => return *limit == Json::Bool(false) || own(keyword) == Some(limit),
        "multipleOf" => {
            let mut steps = own(keyword).into_iter().chain((types == INTEGER).then_some(&one));
            return steps.any(|step| step == limit || is_multiple(step, limit) == Some(true));
        }
        "minimum" | "exclusiveMinimum" => {
            own("minimum").is_some_and(satisfies) || own("exclusiveMinimum").is_some_and(reaches)
        }
        "maximum" | "exclusiveMaximum" => {
            own("maximum").is_some_and(satisfies) || own("exclusiveMaximum").is_some_and(reaches)
        }
        _ => own(keyword).or((inside == Ordering::Greater).then_some(&zero)).is_some_and(satisfies),
    };
    let is_within = |value: &Json| type_of(value) & types == 0 || satisfies(&measure(value));
    has_bound || writer.values.as_ref().is_some_and(|values| values.values().all(is_within))
}

/// Returns the number that bounds apply to: a length, or the value itself.
fn measure(value: &Json) -> Json {
    let length = match value {
        Json::String(text) => text.chars().count(),
        Json::Array(items) => items.len(),
        Json::Object(members) => members.len(),
        _ => return value.clone(),
    };
    Json::Number(length.to_string())
}

fn compare(one: &Json, other: &Json) -> Ordering {
    match scaled(one, other) {
        Some((one, other)) => one.cmp(&other),
        None => one.as_number::<f64>().partial_cmp(&other.as_number()).unwrap_or(Ordering::Equal),
    }
}

fn is_multiple(value: &Json, step: &Json) -> Option<bool> {
    let (value, step) = scaled(value, step)?;
    Some(value.checked_rem(step)? == 0)
}

/// Multiplies two numbers by the power of ten that makes both whole. Floats would round 64-bit bounds and 0.01.
fn scaled(one: &Json, other: &Json) -> Option<(i128, i128)> {
    let split = |number: &Json| {
        let Json::Number(text) = number else { return None };
        let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let exponent = i32::from(exponent.parse::<i16>().ok()?) - i32::try_from(fraction.len()).ok()?;
        Some((format!("{whole}{fraction}").parse::<i128>().ok()?, exponent))
    };
    let (one, other) = (split(one)?, split(other)?);
    let scale = |(digits, exponent): (i128, i32)| {
        digits.checked_mul(10_i128.checked_pow(exponent.abs_diff(one.1.min(other.1)))?)
    };
    scale(one).zip(scale(other))
}
