//! Reading the state of a store.

mod events;
mod listing;
mod records;
mod series;
mod store_info;
