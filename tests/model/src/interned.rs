//! Gives each distinct value a small number, so that searched states stay small and `Copy`.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{LazyLock, RwLock};

pub struct Interner<T>(LazyLock<RwLock<Table<T>>>);

struct Table<T> {
    values: Vec<T>,
    numbers: HashMap<T, u16>,
}

impl<T: Clone + Eq + Hash> Interner<T> {
    pub const fn new() -> Self {
        Self(LazyLock::new(|| RwLock::new(Table { values: Vec::new(), numbers: HashMap::new() })))
    }

    pub fn number(&self, value: &T) -> u16 {
        if let Some(number) = self.0.read().unwrap().numbers.get(value) {
            return *number;
        }

        let Table { values, numbers } = &mut *self.0.write().unwrap();
        *numbers.entry(value.clone()).or_insert_with(|| {
            values.push(value.clone());
            u16::try_from(values.len() - 1).unwrap()
        })
    }

    pub fn value(&self, number: u16) -> T {
        self.0.read().unwrap().values[usize::from(number)].clone()
    }
}
