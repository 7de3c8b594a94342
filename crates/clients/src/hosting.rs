//! Managed database services. They refuse SET GLOBAL and ALTER SYSTEM and have no option file, so errors suggest other
//! remedies.

use tailpost_core::report::finding::Finding;

/// The managed service that runs the database server, if tailpost recognises one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DatabaseHosting {
    #[default]
    SelfManaged,
    Rds,
    Aurora,
    CloudSql,
    AlloyDb,
    Azure,
    Neon,
    Supabase,
}

impl DatabaseHosting {
    /// The service's name, and where it keeps the server's settings.
    fn service_name_and_settings_hint(self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Self::SelfManaged => return None,
            Self::Rds => ("Amazon RDS", "in the instance's DB parameter group"),
            Self::Aurora => ("Amazon Aurora", "in the DB cluster parameter group"),
            Self::CloudSql => ("Cloud SQL", "in the instance's database flags"),
            Self::AlloyDb => ("AlloyDB", "in the instance's database flags"),
            Self::Azure => ("Azure", "in the server parameters"),
            Self::Neon => ("Neon", "in the project's settings, or through Neon's support"),
            Self::Supabase => ("Supabase", "with `supabase postgres-config update`"),
        })
    }

    /// Tells the operator how to make a `change`, such as `set binlog_format = ROW`. `self_managed` is the text for a
    /// server outside a managed service.
    pub fn describe_how_to_change_setting(self, change: &str, self_managed: &str) -> String {
        match self.service_name_and_settings_hint() {
            Some((name, location)) => format!("on {name}, {change} {location}"),
            None => self_managed.to_owned(),
        }
    }

    /// The line of `tailpost check` that names the managed service.
    pub fn managed_service_finding(self) -> Option<Finding> {
        let (name, _) = self.service_name_and_settings_hint()?;
        Some(Finding::good("managed service", name))
    }
}
