//! The environment variables that keep secrets out of the pipeline file.

pub(super) struct SecretVariable {
    pub(super) name: String,
    /// `None` if the value is unknown. It is never printed.
    pub(super) value: Option<String>,
    /// Describes the value that the user must export; `None` if the variable has it already.
    pub(super) missing: Option<&'static str>,
}

impl SecretVariable {
    /// Takes only the variable `name`, because another one can equal a password by chance. `password` may be empty.
    pub(super) fn for_password(password: &str, name: &str, description: &'static str) -> Self {
        let is_set = std::env::var(name).is_ok_and(|found| password.is_empty() || found == password);
        Self {
            name: name.to_owned(),
            value: Some(password.to_owned())
                .filter(|given| !given.is_empty())
                .or_else(|| std::env::var(name).ok()),
            missing: (!is_set).then_some(description),
        }
    }

    /// Prefers a variable that has this value already, such as the application's `DATABASE_URL`.
    pub(super) fn for_secret_value(value: &str, usual_name: &str, description: &'static str) -> Self {
        let is_plain = |name: &String| {
            name.starts_with(|first: char| first.is_ascii_uppercase())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let holders = std::env::vars_os().filter(|(_, found)| found == value);
        let names = holders.filter_map(|(name, _)| name.into_string().ok()).filter(is_plain);
        let found = names.min_by_key(|name| (name != usual_name, name.clone()));
        Self {
            missing: found.is_none().then_some(description),
            name: found.unwrap_or_else(|| usual_name.to_owned()),
            value: Some(value.to_owned()),
        }
    }
}
