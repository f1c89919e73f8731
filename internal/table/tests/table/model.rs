//! Model-based test: compares a table with a plain map during random changes, restarts and crashes.

use std::sync::Arc;

use proptest::prelude::*;
use unanimo_table::{Batch, MemoryTable, PackedTable, SledOptions, Table, TableError, WriteBackTable};

use crate::fixture::{Model, open_with};

#[derive(Debug, Clone)]
enum Step {
    Apply(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    Get(Vec<u8>),
    Scan(Vec<u8>, Option<Vec<u8>>, usize),
    Checkpoint,
    /// Closes and opens a table on disk, or crashes one in memory.
    Restart(u64),
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    // A small set of keys, so that changes often affect the same one. Some share long prefixes, which sled
    // stores only once.
    prop_oneof![
        prop::collection::vec(0..3_u8, 1..4),
        (0..4_u8, 0..3_u8).prop_map(|(one, other)| [vec![7; 20], vec![one, other]].concat()),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => prop::collection::vec(any::<u8>(), 0..20),
        1 => (any::<u8>(), 0..20_000_usize).prop_map(|(byte, length)| vec![byte; length]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let change = (key(), prop::option::weighted(0.7, value()));
    let from = prop_oneof![Just(Vec::new()), key()];
    prop_oneof![
        10 => prop::collection::vec(change, 0..12).prop_map(Step::Apply),
        3 => key().prop_map(Step::Get),
        3 => (from, prop::option::of(key()), 0..20_usize)
            .prop_map(|(from, until, limit)| Step::Scan(from, until, limit)),
        2 => Just(Step::Checkpoint),
        1 => any::<u64>().prop_map(Step::Restart),
    ]
}

fn batch(changes: &[(Vec<u8>, Option<Vec<u8>>)]) -> Batch {
    let mut batch = Batch::new();
    for (key, value) in changes {
        match value {
            Some(value) => batch.put(key.clone(), value.clone()),
            None => batch.remove(key.clone()),
        };
    }
    batch
}

fn change(model: &mut Model, changes: &[(Vec<u8>, Option<Vec<u8>>)]) {
    for (key, value) in changes {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
}

fn contents(table: &dyn Table) -> Model {
    table.scan(b"", None, usize::MAX).unwrap().into_iter().collect()
}

/// Executes a step, other than a restart, on the table and the model, and compares the results.
fn compare(table: &dyn Table, model: &mut Model, step: &Step) -> Result<(), TestCaseError> {
    match step {
        Step::Apply(changes) => {
            table.apply(batch(changes)).unwrap();
            change(model, changes);
        }
        Step::Get(key) => prop_assert_eq!(table.get(key).unwrap(), model.get(key).cloned()),
        Step::Scan(from, until, limit) => {
            let inside = |key: &Vec<u8>| key >= from && until.as_ref().is_none_or(|until| key < until);
            let expected = model.iter().filter(|(key, _)| inside(key)).take(*limit);
            let found = table.scan(from, until.as_deref(), *limit).unwrap();
            let expected: Vec<_> = expected
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            prop_assert_eq!(found, expected);
        }
        Step::Checkpoint => table.checkpoint().unwrap(),
        Step::Restart(_) => unreachable!("the caller must handle restarts"),
    }
    Ok(())
}

/// Executes a step, other than a restart, on the table and the model, and compares the results. Keeps every
/// state since the last checkpoint, beginning with the checkpointed state.
fn compare_and_keep(
    table: &dyn Table,
    model: &mut Model,
    states: &mut Vec<Model>,
    step: &Step,
) -> Result<(), TestCaseError> {
    compare(table, model, step)?;
    match step {
        Step::Apply(_) => states.push(model.clone()),
        Step::Checkpoint => *states = vec![model.clone()],
        Step::Get(_) | Step::Scan(..) | Step::Restart(_) => {}
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn a_sled_table_is_a_map_that_survives_restarts(steps in prop::collection::vec(step(), 1..60)) {
        let parent = tempfile::tempdir().unwrap();
        let open = || {
            let opened = open_with(&parent.path().join("table"), &SledOptions::new("test")).unwrap();
            assert_eq!(opened.set_aside, None);
            opened.table
        };
        let mut model = Model::new();
        let mut table = open();
        for step in &steps {
            if let Step::Restart(_) = step {
                drop(table);
                table = open();
                prop_assert_eq!(&contents(&table), &model);
            } else {
                compare(&table, &mut model, step)?;
            }
        }
        prop_assert_eq!(contents(&table), model);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn a_crashed_memory_table_has_its_checkpoint_and_a_prefix_of_the_later_batches(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let table = MemoryTable::new();
        let mut model = Model::new();
        // Every state since the last checkpoint, beginning with the checkpointed state.
        let mut states = vec![Model::new()];
        for step in &steps {
            match step {
                Step::Restart(seed) => {
                    let lost = table.crash(*seed);
                    prop_assert!(lost < states.len());
                    let kept = states.len() - 1 - lost;
                    model = states[kept].clone();
                    prop_assert_eq!(&contents(&table), &model);
                    prop_assert_eq!(table.crash(seed.wrapping_add(1)), 0, "batches that survive a crash are durable");
                    states = vec![model.clone()];
                }
                step => {
                    compare(&table, &mut model, step)?;
                    match step {
                        Step::Apply(changes) if !changes.is_empty() => states.push(model.clone()),
                        Step::Checkpoint => states = vec![model.clone()],
                        Step::Apply(_) | Step::Get(_) | Step::Scan(..) | Step::Restart(_) => {}
                    }
                }
            }
        }
        prop_assert_eq!(contents(&table), model);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    /// The background writer may run between any two steps.
    #[test]
    fn a_write_back_table_is_a_map_with_crash_atomic_batches(
        steps in prop::collection::vec((step(), any::<bool>()), 1..80),
    ) {
        let base = MemoryTable::new();
        let (mut table, mut writer) = WriteBackTable::new(Arc::new(base.clone()));
        let mut model = Model::new();
        // Every state since the last checkpoint, beginning with the checkpointed state.
        let mut states = vec![Model::new()];
        for (step, write_back) in &steps {
            match step {
                Step::Restart(seed) => {
                    let killed = seed % 2 == 0;
                    if killed {
                        // Leaks the table, because dropping it would write back its changes.
                        std::mem::forget(table);
                        base.crash(*seed);
                    } else {
                        drop(table);
                    }
                    (table, writer) = WriteBackTable::new(Arc::new(base.clone()));
                    let found = contents(&table);
                    prop_assert!(states.contains(&found), "not a state since the checkpoint: {:?}", found);
                    prop_assert!(killed || found == model);
                    states = if killed { vec![found.clone()] } else { states };
                    model = found;
                }
                step => compare_and_keep(&table, &mut model, &mut states, step)?,
            }
            if *write_back {
                writer.step();
            }
        }
        prop_assert_eq!(contents(&table), model);
    }
}

#[test]
fn a_crashed_memory_table_keeps_none_some_or_all_later_batches() {
    let mut kept = [false; 4];
    for seed in 0..100 {
        let table = MemoryTable::new();
        for number in 1..=3_u8 {
            table
                .apply(batch(&[
                    (vec![number], Some(vec![number])),
                    (vec![9], Some(vec![number])),
                ]))
                .unwrap();
        }
        let twin = table.clone();
        let lost = table.crash(seed);
        let count = 3 - lost;
        let mut expected = Model::new();
        for number in 1..=count as u8 {
            change(
                &mut expected,
                &[(vec![number], Some(vec![number])), (vec![9], Some(vec![number]))],
            );
        }
        assert_eq!(contents(&twin), expected);
        kept[count] = true;
    }
    assert_eq!(kept, [true; 4], "the seeds reach every outcome");
}

#[test]
fn a_crash_is_deterministic_per_seed() {
    let run = |seed| {
        let table = MemoryTable::new();
        for number in 1..=200_u8 {
            table.apply(batch(&[(vec![number], Some(vec![1]))])).unwrap();
        }
        table.crash(seed)
    };
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
}

#[test]
fn a_failure_of_a_memory_table_is_final_until_the_restart() {
    type FaultSetter = fn(&MemoryTable);
    let arms: [(FaultSetter, bool); 2] = [
        (MemoryTable::fail_next_apply, true),
        (MemoryTable::fail_next_checkpoint, false),
    ];
    for (arm, apply) in arms {
        let table = Arc::new(MemoryTable::new());
        table.apply(batch(&[(vec![1], Some(vec![1]))])).unwrap();
        table.checkpoint().unwrap();
        arm(&table);
        let change = || table.apply(batch(&[(vec![2], Some(vec![2]))]));
        let first = if apply { change() } else { table.checkpoint() };
        assert!(matches!(first, Err(TableError::Failed { .. })), "{first:?}");
        assert!(matches!(table.get(&[1]), Err(TableError::Failed { .. })));
        assert!(matches!(table.scan(b"", None, 1), Err(TableError::Failed { .. })));
        assert!(matches!(change(), Err(TableError::Failed { .. })));
        assert!(matches!(table.checkpoint(), Err(TableError::Failed { .. })));
        table.crash(1);
        assert_eq!(contents(&*table), Model::from([(vec![1], vec![1])]));
        change().unwrap();
        table.checkpoint().unwrap();
        assert_eq!(table.checkpoints(), 2);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn a_packed_table_is_a_map_with_crash_atomic_batches(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let base = MemoryTable::new();
        // Each start may exclude other keys from packing, as after an upgrade or a rollback.
        let open = |seed: u64| {
            let table = PackedTable::new(Arc::new(base.clone()));
            match seed % 3 {
                0 => table,
                1 => table.except(&[1]),
                _ => table.except(&[]),
            }
        };
        let mut table = open(steps.len() as u64);
        let mut model = Model::new();
        // Every state since the last checkpoint, beginning with the checkpointed state.
        let mut states = vec![Model::new()];
        for step in &steps {
            match step {
                Step::Restart(seed) => {
                    base.crash(*seed);
                    table = open(*seed);
                    model = contents(&table);
                    prop_assert!(states.contains(&model), "not a state since the checkpoint: {:?}", model);
                    states = vec![model.clone()];
                }
                step => compare_and_keep(&table, &mut model, &mut states, step)?,
            }
        }
        prop_assert_eq!(contents(&table), model);
    }
}
