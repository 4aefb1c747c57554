//! Draining: takes an instance out of service until its process has stopped and come back.
//!
//! A drained instance is stored as one in maintenance with a special reason, so that earlier releases also
//! stop sending it requests.

use serde_json::{Map, json};
use tidings_core::Value;

use crate::registration::{Health, Registration};

/// The maintenance reason that identifies a drained instance. Earlier releases do not know about draining,
/// and treat the instance as being in ordinary maintenance.
const DRAINED_REASON: &str = "it was drained";

impl Registration {
    /// Marks the instance as drained, which takes it out of service until its process has stopped and started
    /// again.
    ///
    /// ```
    /// use tidings_services::{Health, Registration};
    ///
    /// let web = Registration::new(8080).drained();
    /// assert!(web.is_drained() && web.health == Health::Maintenance);
    /// ```
    #[must_use]
    pub fn drained(self) -> Self {
        Self { health: Health::Maintenance, reason: Some(DRAINED_REASON.to_owned()), ..self }
    }

    /// Returns whether the instance is drained: out of service until its process restarts. A drain is stored
    /// as maintenance with a special reason, so this is false for ordinary maintenance set by an operator.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.health == Health::Maintenance && self.reason.as_deref() == Some(DRAINED_REASON)
    }
}

/// Marks the serialised registration `value` as drained, preserving fields that this release does not know.
///
/// Returns the new value, or `None` if `value` is not a valid registration.
#[must_use]
pub fn mark_drained(value: &Value) -> Option<Value> {
    with_updated_health(value, Registration::from_value(value)?.drained())
}

/// Puts the serialised registration `value` of a drained instance back into service.
///
/// Returns the new value, or `None` if `value` is not a drained registration.
#[must_use]
pub fn clear_drained(value: &Value) -> Option<Value> {
    let drained = Registration::from_value(value).filter(Registration::is_drained)?;
    with_updated_health(value, Registration { health: Health::Passing, reason: None, ..drained })
}

/// Returns `value` with the health and the reason of `registration`, preserving all other fields.
fn with_updated_health(value: &Value, registration: Registration) -> Option<Value> {
    let mut fields: Map<_, _> = serde_json::from_slice(value.as_bytes()).ok()?;
    fields.insert("health".to_owned(), json!(registration.health));
    match &registration.reason {
        Some(reason) => fields.insert("reason".to_owned(), json!(reason)),
        None => fields.remove("reason"),
    };
    // Prefer the canonical encoding, so that registering the instance again writes identical bytes.
    let canonical = registration.to_value();
    let is_canonical = serde_json::from_slice::<Map<_, _>>(canonical.as_bytes())
        .is_ok_and(|canonical_fields| canonical_fields == fields);
    Some(if is_canonical { canonical } else { Value::from(serde_json::to_vec(&fields).ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clearing_a_drain_restores_the_original_registration() {
        let web = Registration::new(8080).with_tag("version", "2").with_weight(3);
        let drained = mark_drained(&web.to_value()).expect("it is a registration");
        assert_eq!(Registration::from_value(&drained), Some(web.clone().drained()));
        assert_eq!(clear_drained(&drained), Some(web.to_value()));
        assert_eq!(clear_drained(&web.to_value()), None);
        let in_maintenance = Registration { health: Health::Maintenance, ..web };
        assert_eq!(clear_drained(&in_maintenance.to_value()), None, "an operator ends that");
        assert_eq!(mark_drained(&Value::from("10.0.0.7:8080")), None);
    }

    #[test]
    fn draining_preserves_unknown_fields() {
        let with_unknown_field = Value::from(r#"{"port":80,"of_a_later_release":[1]}"#);
        let restored = mark_drained(&with_unknown_field)
            .and_then(|drained| clear_drained(&drained))
            .expect("it is a registration");
        assert_eq!(restored.as_str(), Some(r#"{"health":"passing","of_a_later_release":[1],"port":80}"#));
    }
}
