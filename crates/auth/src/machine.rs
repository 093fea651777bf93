//! The state machine, and the handle that reads it from other threads.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::{Command, ROOT, Reply, TokenHash, View};

/// A receiver of the events that affect a member's tokens. Each call happens before a reader can
/// see the change. An observer must not use a [`Reader`], whose lock is held meanwhile.
pub trait Observer: Debug + Send + Sync {
    /// Handles a successful [`Command::Authenticate`].
    fn on_token(&self, user: &str, hash: TokenHash, issued_ms: u64);

    /// Handles a [`Command::Logout`].
    fn on_logout(&self, hash: TokenHash);

    /// Handles the deletion of a user, or a change of the password.
    fn on_user_invalidated(&self, user: &str);

    /// Handles the end of access control, or the installation of a snapshot.
    fn on_reset(&self);
}

/// A handle that reads the state from any thread.
#[derive(Clone, Debug, Default)]
pub struct Reader(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The state. A change copies its tables only while a reader holds the old view.
    view: RwLock<Arc<View>>,
    is_enabled: AtomicBool,
}

impl Reader {
    /// Returns whether access control is enabled, without a lock.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_enabled.load(Ordering::Acquire)
    }

    /// Returns the current state, in constant time.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.0.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The state machine for users and roles.
#[derive(Debug, Default)]
pub struct Auth {
    reader: Reader,
    observer: Option<Arc<dyn Observer>>,
    usage: u64,
    has_been_enabled: bool,
}

impl Auth {
    /// Creates a state without users and roles.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the observer.
    #[must_use]
    pub fn with_observer(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Returns a read handle for use on other threads.
    #[must_use]
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// Returns the current state.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.reader.view()
    }

    /// Returns [`View::usage`], without a lock.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.usage
    }

    /// Returns whether access control is or was enabled, without a lock.
    #[must_use]
    pub fn has_been_enabled(&self) -> bool {
        self.has_been_enabled
    }

    /// Applies a command. The caller has [checked](View::check) its [access](Command::access).
    ///
    /// # Errors
    /// Fails without a change if the state does not allow the command.
    pub fn apply(&mut self, command: Command) -> Reply {
        self.update(|view, observer| apply(view, command, observer))
    }

    /// Installs the state of a snapshot.
    pub fn replace(&mut self, loaded: View) {
        self.update(|view, observer| {
            observer.inspect(|observer| observer.on_reset());
            *view = Arc::new(loaded);
        });
    }

    fn update<T>(&mut self, change: impl FnOnce(&mut Arc<View>, Option<&dyn Observer>) -> T) -> T {
        let mut view = self.reader.0.view.write().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut view, self.observer.as_deref());

        self.reader.0.is_enabled.store(view.is_enabled, Ordering::Release);
        self.usage = view.usage();
        self.has_been_enabled = view.is_enabled || view.disabled_revision != 0;
        result
    }
}

fn apply(view: &mut Arc<View>, command: Command, observer: Option<&dyn Observer>) -> Reply {
    let edit = Arc::make_mut;
    let invalidate = |user: &str| observer.inspect(|observer| observer.on_user_invalidated(user));

    match command {
        Command::Enable => edit(view).enable()?,
        Command::Disable => {
            edit(view).disable();
            observer.inspect(|observer| observer.on_reset());
        }
        Command::UserAdd { user, password_hash } => edit(view).add_user(&user, password_hash)?,
        Command::UserDelete { user } => {
            edit(view).delete_user(&user)?;
            invalidate(&user);
        }
        Command::UserChangePassword { user, password_hash } => {
            edit(view).change_password(&user, password_hash)?;
            invalidate(&user);
        }
        Command::UserGrantRole { user, role } => edit(view).grant_role(&user, &role)?,
        Command::UserRevokeRole { user, role } => edit(view).revoke_role(&user, &role)?,
        Command::RoleAdd { role } => edit(view).add_role(&role)?,
        Command::RoleDelete { role } => edit(view).delete_role(&role)?,
        Command::RoleGrantPermission { role, permission } => {
            edit(view).grant_permission(&role, permission)?;
        }
        Command::RoleRevokePermission { role, key, range_end } => {
            edit(view).revoke_permission(&role, &key, &range_end)?;
        }
        Command::Authenticate { user, revision, token_hash, issued_ms } => {
            view.check_login(&user, revision)?;
            observer.inspect(|observer| observer.on_token(&user, token_hash, issued_ms));
        }
        Command::Logout { token_hash } => {
            observer.inspect(|observer| observer.on_logout(token_hash));
        }
        Command::Bootstrap { password_hash } => edit(view).bootstrap(password_hash)?,
        Command::ResetRoot { password_hash } => {
            if edit(view).reset_root(password_hash)? {
                invalidate(ROOT);
            }
        }
    }

    Ok(())
}
