//! The definition of a Kafka config: name, type, default, valid values, and whether chronik acts on it.
//!
//! Pure data, built once from the tables (`tables.rs`) and read by every shard.

use thiserror::Error;

/// The reason why a config was rejected. The messages follow Kafka's, because users search for them.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// No config of this name.
    #[error("Unknown {scope} config name: {name}{}", .nearest.map(|n| format!(" (did you mean {n}?)")).unwrap_or_default())]
    Unknown {
        /// "topic" or "broker".
        scope: &'static str,
        /// The requested name.
        name: String,
        /// The most similar existing name.
        nearest: Option<&'static str>,
    },
    /// The value does not fit the config's type or range.
    #[error("Invalid value {value} for configuration {name}: {reason}")]
    BadValue {
        /// The config.
        name: &'static str,
        /// The rejected value.
        value: String,
        /// Description of the expected value.
        reason: String,
    },
    /// A Kafka feature that chronik does not support.
    #[error("{name}={value} is not supported by chronik: {reason}")]
    Unsupported {
        /// The config.
        name: &'static str,
        /// The rejected value.
        value: String,
        /// The accepted value, or an alternative.
        reason: String,
    },
    /// The config must be set through another key of the node's configuration.
    #[error("{name} is set by {place} in the node's configuration")]
    Elsewhere {
        /// The config.
        name: &'static str,
        /// The key to set instead.
        place: &'static str,
    },
    /// The config cannot be changed while the broker runs.
    #[error("Cannot update these configs dynamically: [{name}]")]
    ReadOnly {
        /// The config.
        name: &'static str,
    },
    /// The config can be changed for a single broker, but not cluster-wide.
    #[error("Cannot update these configs at default cluster level, broker id must be specified: [{name}]")]
    OneBrokerOnly {
        /// The config.
        name: &'static str,
    },
    /// Two configs that contradict one another.
    #[error("{0}")]
    Contradiction(String),
}

/// Kafka's type of a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// true or false.
    Boolean,
    /// Text.
    String,
    /// 32-bit number.
    Int,
    /// 16-bit number.
    Short,
    /// 64-bit number.
    Long,
    /// Floating-point number.
    Double,
    /// Comma-separated strings.
    List,
    /// Name of a Java class.
    Class,
    /// A secret string that is never shown.
    Password,
}

impl Kind {
    /// The number that DescribeConfigs v3+ uses (KIP-569).
    #[must_use]
    pub fn config_type_id(self) -> i8 {
        match self {
            Kind::Boolean => 1,
            Kind::String => 2,
            Kind::Int => 3,
            Kind::Short => 4,
            Kind::Long => 5,
            Kind::Double => 6,
            Kind::List => 7,
            Kind::Class => 8,
            Kind::Password => 9,
        }
    }

    /// Parses a type name from Kafka's documentation. Returns `None` for an unknown name.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "boolean" => Kind::Boolean,
            "string" => Kind::String,
            "int" => Kind::Int,
            "short" => Kind::Short,
            "long" => Kind::Long,
            "double" => Kind::Double,
            "list" => Kind::List,
            "class" => Kind::Class,
            "password" => Kind::Password,
            _ => return None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Kind::Boolean => "BOOLEAN",
            Kind::String => "STRING",
            Kind::Int => "INT",
            Kind::Short => "SHORT",
            Kind::Long => "LONG",
            Kind::Double => "DOUBLE",
            Kind::List => "LIST",
            Kind::Class => "CLASS",
            Kind::Password => "PASSWORD",
        }
    }
}

/// The values of its type that a config accepts.
#[derive(Clone, Debug, PartialEq)]
pub enum Validator {
    /// Any value.
    Any,
    /// An inclusive range (minimum, maximum), and optionally one additional value outside it.
    Range(f64, f64, Option<f64>),
    /// One of these words (for a list, each element). The flag makes the comparison case-insensitive.
    OneOf(Vec<&'static str>, bool),
    /// Any non-empty value.
    NonEmpty,
    /// `*`, or a list of `partition:broker`.
    ThrottledReplicas,
}

impl Validator {
    /// Parses the "valid values" column of Kafka's documentation. Returns `None` for an unknown format.
    #[must_use]
    pub fn parse(text: &'static str) -> Option<Self> {
        match text {
            "" | "non-null string" => return Some(Validator::Any),
            "non-empty list" | "non-empty string" => return Some(Validator::NonEmpty),
            _ if text.starts_with("[partitionId]") => return Some(Validator::ThrottledReplicas),
            _ => {}
        }
        let (text, ignore_case) = match text.strip_prefix("(case insensitive) ") {
            Some(rest) => (rest, true),
            None => (text, false),
        };
        let (bracket, extra_value) = match text.split_once(" or ") {
            Some((bracket, number)) => (bracket, Some(number.parse().ok()?)),
            None => (text, None),
        };
        let inner = bracket.strip_prefix('[')?.strip_suffix(']')?;
        if let Some((low, high)) = inner.split_once(",...") {
            let high = match high.strip_prefix(',') {
                Some(high) => high.parse().ok()?,
                None => f64::INFINITY,
            };
            return Some(Validator::Range(low.parse().ok()?, high, extra_value));
        }
        Some(Validator::OneOf(inner.split(", ").collect(), ignore_case))
    }
}

/// The importance that Kafka's documentation gives a config. For display only.
pub type Importance = &'static str;

/// When a broker config may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// Only by a restart.
    ReadOnly,
    /// Dynamically, per broker.
    PerBroker,
    /// Dynamically, cluster-wide or per broker.
    ClusterWide,
}

/// The level of support for a config in chronik.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The config takes effect.
    Honoured,
    /// The config is accepted and reported, but has no effect that a user would miss.
    Accepted,
    /// The feature does not exist, so every value except the default is rejected.
    Unsupported,
    /// The value comes from the named key of the node file, and is reported from there.
    Node(&'static str),
}

/// The definition of one Kafka config.
#[derive(Clone, Debug)]
pub struct ConfigDefinition {
    /// Kafka's name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Kafka's default; `None` for null.
    pub default: Option<&'static str>,
    /// The accepted values.
    pub validator: Validator,
    /// Kafka's importance rating.
    pub importance: Importance,
    /// When the config may change. Always `ClusterWide` for topic configs.
    pub update_mode: UpdateMode,
    /// The level of support in chronik.
    pub support: Support,
    /// For a topic config: the broker config that gives its default.
    pub server_default: Option<&'static str>,
    /// A one-sentence description; empty if the config is unsupported or set by a node file key.
    pub documentation: &'static str,
    /// For an unsupported config, the alternative to use; empty if the alternative is obvious.
    pub remedy: &'static str,
}

impl ConfigDefinition {
    /// Whether its value must never be shown.
    #[must_use]
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }

    /// Validates a value and returns it in normalized form (trimmed, lists without spaces).
    ///
    /// # Errors
    /// If the value is invalid, or chronik does not support it.
    pub fn check(&self, value: &str) -> Result<String, ConfigError> {
        let value = value.trim();
        let normalized = match self.kind {
            Kind::List => split_list(value).join(","),
            Kind::Boolean => value.to_ascii_lowercase(),
            _ => value.to_owned(),
        };
        self.check_type(&normalized)?;
        self.check_range(&normalized)?;
        self.check_support(&normalized)?;
        Ok(normalized)
    }

    fn invalid_value(&self, value: &str, reason: impl Into<String>) -> ConfigError {
        ConfigError::BadValue { name: self.name, value: value.to_owned(), reason: reason.into() }
    }

    fn check_type(&self, value: &str) -> Result<(), ConfigError> {
        let is_valid = match self.kind {
            Kind::Boolean => {
                if value == "true" || value == "false" {
                    return Ok(());
                }
                return Err(self.invalid_value(value, "Expected value to be either true or false"));
            }
            Kind::Int => value.parse::<i32>().is_ok(),
            Kind::Short => value.parse::<i16>().is_ok(),
            Kind::Long => value.parse::<i64>().is_ok(),
            Kind::Double => value.parse::<f64>().is_ok_and(f64::is_finite),
            Kind::String | Kind::List | Kind::Class | Kind::Password => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err(self.invalid_value(value, format!("Not a number of type {}", self.kind.name())))
        }
    }

    fn check_range(&self, value: &str) -> Result<(), ConfigError> {
        match &self.validator {
            Validator::Any => Ok(()),
            Validator::NonEmpty if value.is_empty() => Err(self.invalid_value(value, "must not be empty")),
            Validator::NonEmpty => Ok(()),
            Validator::Range(low, high, extra_value) => self.check_number(value, *low, *high, *extra_value),
            Validator::OneOf(words, ignore_case) => self.check_valid_strings(value, words, *ignore_case),
            Validator::ThrottledReplicas => {
                let is_number = |text: &str| text.parse::<i32>().is_ok_and(|number| number >= 0);
                let well_formed = |item: &&str| {
                    let numbers = item.split_once(':');
                    numbers.is_some_and(|(p, b)| is_number(p) && is_number(b))
                };
                if value == "*" || split_list(value).iter().all(well_formed) {
                    return Ok(());
                }
                let form =
                    "must be the literal '*' or a list of replicas in the form [partitionId]:[brokerId],...";
                Err(self.invalid_value(value, form))
            }
        }
    }

    fn check_number(
        &self,
        value: &str,
        low: f64,
        high: f64,
        extra_value: Option<f64>,
    ) -> Result<(), ConfigError> {
        let number: f64 = value.parse().map_err(|_| self.invalid_value(value, "not a number"))?;
        if extra_value == Some(number) {
            return Ok(());
        }
        if number < low {
            return Err(self.invalid_value(value, format!("Value must be at least {low}")));
        }
        if number > high {
            return Err(self.invalid_value(value, format!("Value must be no more than {high}")));
        }
        Ok(())
    }

    fn check_valid_strings(
        &self,
        value: &str,
        valid_strings: &[&'static str],
        ignore_case: bool,
    ) -> Result<(), ConfigError> {
        let is_allowed = |word: &str| {
            valid_strings.iter().any(|w| *w == word || (ignore_case && w.eq_ignore_ascii_case(word)))
        };
        let is_valid = match self.kind {
            Kind::List => split_list(value).iter().all(|word| is_allowed(word)),
            _ => is_allowed(value),
        };
        if is_valid {
            Ok(())
        } else {
            Err(self.invalid_value(value, format!("String must be one of: {}", valid_strings.join(", "))))
        }
    }

    fn check_support(&self, value: &str) -> Result<(), ConfigError> {
        match self.support {
            Support::Honoured | Support::Accepted => Ok(()),
            Support::Node(location) => Err(ConfigError::Elsewhere { name: self.name, place: location }),
            Support::Unsupported if self.default == Some(value) => Ok(()),
            Support::Unsupported => Err(ConfigError::Unsupported {
                name: self.name,
                value: if self.is_sensitive() { "[hidden]".to_owned() } else { value.to_owned() },
                reason: match self.default {
                    _ if !self.remedy.is_empty() => self.remedy.to_owned(),
                    Some("") | None => "remove this setting".to_owned(),
                    Some(default) => format!("only {default} is accepted"),
                },
            }),
        }
    }
}

/// The elements of a list config: split at commas, trimmed, empty ones dropped.
#[must_use]
pub fn split_list(value: &str) -> Vec<&str> {
    value.split(',').map(str::trim).filter(|word| !word.is_empty()).collect()
}
