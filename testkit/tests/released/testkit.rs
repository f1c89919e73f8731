//! The released items of `unanimo-testkit`.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::sync::Arc;

use unanimo_participant::{Bytes, ResourceManager};
use unanimo_table::{Checkpointer, Table};
use unanimo_testkit::{Cell, Matrix, OpenError, Operations, Row, Service, Storage};

use crate::{AutoTraits, any, has_type};

fn cell() {
    variants!(Cell { Passed, Failed(String), NotReached, NotApplicable });
    implements!(Cell: Clone + Debug + Eq + AutoTraits);
}

fn matrix() {
    fields!(Matrix { schedules: Vec<&'static str>, rows: Vec<Row> });
    implements!(Matrix: Clone + Debug + Display + Eq + AutoTraits);
    let _: fn(&Matrix) -> Vec<&'static str> = Matrix::broken;
    let _: fn(&Matrix) -> Vec<&'static str> = Matrix::not_judged;
    let _: fn(&Matrix) = Matrix::assert_all_passed;
    let _: fn(&Matrix) -> serde_json::Value = Matrix::to_json;
}

fn open_error() {
    has_type::<Box<dyn Error + Send + Sync>>(any::<OpenError>());
}

fn operations() {
    fields!(Operations { operation: Bytes, rival: Bytes, refused: Option<Bytes>, read: Option<Bytes> });
    implements!(Operations: Clone + Debug + AutoTraits);
}

fn row() {
    fields!(Row { rule: &'static str, cells: Vec<Cell> });
    implements!(Row: Clone + Debug + Eq + AutoTraits);
}

fn service<T: Service>() {
    implements!(T: Send + Sync + 'static);
    implements!(T::Manager: ResourceManager);
    fn open<T: Service>(a: &T, b: &Storage) -> impl Future<Output = Result<T::Manager, OpenError>> + Send { T::open(a, b) }
    fn effects<T: Service>(a: &T, b: &T::Manager) -> impl Future<Output = String> + Send { T::effects(a, b) }
    let _: fn(&T) -> Operations = T::operations;

    struct Minimal<M>(M);
    impl<M: ResourceManager> Service for Minimal<M> {
        type Manager = M;
        async fn open(&self, _: &Storage) -> Result<Self::Manager, OpenError> { any() }
        async fn effects(&self, _: &Self::Manager) -> String { any() }
        fn operations(&self) -> Operations { any() }
    }
}

fn storage() {
    implements!(Storage: Clone + Debug + Default + Table + AutoTraits);
    let _: fn(&Storage) -> Arc<dyn Table> = Storage::table;
    let _: fn(&Storage) -> Checkpointer = Storage::checkpointer;
}

fn test_function() {
    fn test<S: Service>(a: impl Fn() -> S) -> Matrix { unanimo_testkit::test::<S>(a) }
}
