//! Merges the errors for several tables into one, so that an administrator has to act only once.

/// The result of checking a participant's tables. `E` is the adapter's error.
pub struct TableReport<E> {
    first_refusal: Option<E>,
    admin_sql: fn(&mut E) -> Option<&mut String>,
}

impl<E> TableReport<E> {
    /// `admin_sql` returns the SQL that resolves an error, if an administrator can resolve it with SQL.
    pub fn new(admin_sql: fn(&mut E) -> Option<&mut String>) -> Self {
        Self {
            first_refusal: None,
            admin_sql,
        }
    }

    /// Adds the result for one table. Returns the error immediately if SQL cannot resolve it.
    pub fn add(&mut self, checked: Result<(), E>) -> Result<(), E> {
        let Err(mut error) = checked else { return Ok(()) };
        let Some(sql) = (self.admin_sql)(&mut error) else {
            return Err(error);
        };
        match self.first_refusal.as_mut().and_then(self.admin_sql) {
            Some(all) => *all += &format!("\n{sql}"),
            None => self.first_refusal = Some(error),
        }
        Ok(())
    }

    /// Whether an administrator has to act.
    pub fn has_refusal(&self) -> bool {
        self.first_refusal.is_some()
    }

    /// Returns the first refusal, with the combined SQL of all refusals.
    pub fn finish(self) -> Result<(), E> {
        self.first_refusal.map_or(Ok(()), Err)
    }
}
