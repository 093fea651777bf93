//! Large values, which leave the memory for files (`docs/internals/values.md`).

mod limits;
mod reads;
