//! Instances that are out of service until they have ended and are back.

use serde_json::{Map, json};
use tidings_core::Value;

use crate::registration::{Health, Registration};

/// Why a drained instance can't serve. Earlier releases only see that it is in maintenance.
const DRAINED_REASON: &str = "it was drained";

impl Registration {
    /// Takes the instance out of service until it has ended and is back.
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

    /// Whether the instance was drained. One that an operator took out for maintenance was not.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.health == Health::Maintenance && self.reason.as_deref() == Some(DRAINED_REASON)
    }
}

/// Drains the instance that a key registers with `value`. Returns its new value, which keeps the fields that this release does
/// not know. `None` if that is no registration.
#[must_use]
pub fn mark_drained(value: &Value) -> Option<Value> {
    with_updated_health(value, Registration::from_value(value)?.drained())
}

/// Puts a drained instance back in service. Returns the new value of its key. `None` if it was not drained.
#[must_use]
pub fn clear_drained(value: &Value) -> Option<Value> {
    let drained = Registration::from_value(value).filter(Registration::is_drained)?;
    with_updated_health(value, Registration { health: Health::Passing, reason: None, ..drained })
}

/// `value` with the health and the reason of `new`.
fn with_updated_health(value: &Value, new: Registration) -> Option<Value> {
    let mut fields: Map<_, _> = serde_json::from_slice(value.as_bytes()).ok()?;
    fields.insert("health".to_owned(), json!(new.health));
    match &new.reason {
        Some(reason) => fields.insert("reason".to_owned(), json!(reason)),
        None => fields.remove("reason"),
    };
    // Whoever registers the instance in the same way writes the same bytes.
    let usual = new.to_value();
    let is_usual = serde_json::from_slice::<Map<_, _>>(usual.as_bytes()).is_ok_and(|usual| usual == fields);
    Some(if is_usual { usual } else { Value::from(serde_json::to_vec(&fields).ok()?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_instance_is_back_as_it_was() {
        let web = Registration::new(8080).with_tag("version", "2").with_weight(3);
        let out = mark_drained(&web.to_value()).expect("it is a registration");
        assert_eq!(Registration::from_value(&out), Some(web.clone().drained()));
        assert_eq!(clear_drained(&out), Some(web.to_value()));
        assert_eq!(clear_drained(&web.to_value()), None);
        let in_maintenance = Registration { health: Health::Maintenance, ..web };
        assert_eq!(clear_drained(&in_maintenance.to_value()), None, "an operator ends that");
        assert_eq!(mark_drained(&Value::from("10.0.0.7:8080")), None);
    }

    #[test]
    fn fields_of_others_stay() {
        let own = Value::from(r#"{"port":80,"of_a_later_release":[1]}"#);
        let back = mark_drained(&own).and_then(|out| clear_drained(&out)).expect("it is a registration");
        assert_eq!(back.as_str(), Some(r#"{"health":"passing","of_a_later_release":[1],"port":80}"#));
    }
}
