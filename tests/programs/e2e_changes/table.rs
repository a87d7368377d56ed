//! Changes to a task. Each has its verdict, and then both versions with a call whose value shows the difference.
//! A task with a new name has the suffix `_2`.

use dtq::{Client, Context};

/// Returns true if the running task was stored with this argument.
#[allow(dead_code, clippy::unwrap_used, reason = "only the later version calls it, in a test")]
async fn has_stored(ctx: &Context, argument: &str) -> bool {
    let record = Client::current().unwrap().get(ctx.task_id()).await.unwrap().unwrap();
    serde_json::from_slice::<serde_json::Value>(&record.payload).unwrap().get(argument).is_some()
}

changes! {
    reorder_arguments: "compatible"
        { [] (_a: u8, _b: bool) {} call(1, true) }
        { [] (_b: bool, _a: u8) {} call(true, 1) }
    add_option: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (_id: u32, _note: Option<u8>) {} call(1, Some(2)) }
    add_default: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (_id: u32, #[arg(default)] _note: u8) {} call(1, 2) }
    add_required: "breaking"
        { [] (_id: u32) {} call(1) }
        { [] (_id: u32, _note: u8) {} call(1, 2) }
    remove_required: "breaking"
        { [] (_id: u32) {} call(1) }
        { [] (ctx: &Context) { assert!(!has_stored(ctx, "id").await); } call() }
    remove_default: "breaking"
        { [] (#[arg(default)] _id: u32) {} call(1) }
        { [] (ctx: &Context) { assert!(!has_stored(ctx, "id").await); } call() }
    declare_removal: "compatible"
        { [] (#[arg(default)] _id: u32) {} call(1) }
        { [removed = ["id"]] () {} call() }
    replace_list_with_default: "breaking"
        { [] (#[arg(default)] _ids: Vec<u32>) {} call(vec![1]) }
        { [] (#[arg(default)] id: u32) { assert_eq!(id, 1); } call(1) }
    rename_argument: "breaking"
        { [] (_id: u32) {} call(1) }
        { [] (_order: u32) {} call(1) }
    rename_argument_with_alias: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (#[arg(alias = "id")] _order: u32) {} call(1) }
    rename_argument_in_two_steps: "compatible"
        { [] (#[arg(alias = "order")] _id: u32) {} call(1) }
        { [] (#[arg(alias = "id")] _order: u32) {} call(1) }
    rename_option: "breaking"
        { [] (_id: Option<u32>) {} call(Some(1)) }
        { [] (order: Option<u32>) { assert!(order.is_some()); } call(Some(1)) }
    widen: "prevents a rollback"
        { [] (_id: u32) {} call(u32::MAX) }
        { [] (_id: i64) {} call(-1) }
    narrow: "breaking"
        { [] (_id: u32) {} call(u32::MAX) }
        { [] (_id: i32) {} call(1) }
    integer_to_float: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (_id: f64) {} call(0.5) }
    integer_to_string: "breaking"
        { [] (_id: u32) {} call(1) }
        { [] (_id: String) {} call("a".into()) }
    make_optional: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (_id: Option<u32>) {} call(None) }
    make_required: "breaking"
        { [] (_id: Option<u32>) {} call(None) }
        { [] (_id: u32) {} call(1) }
    wrap_in_newtype: "compatible"
        { [] (_id: u32) {} call(1) }
        { [] (_id: Id) {} call(Id(1)) struct Id(u32); }
    make_secret: "prevents a rollback"
        { [] (_id: u32) {} call(1) }
        { [] (_id: Secret<u32>) {} call(1.into()) }
    change_secret: "breaking"
        { [] (_id: Secret<u32>) {} call(1.into()) }
        { [] (_id: Secret<bool>) {} call(true.into()) }
    validate_string: "breaking"
        { [] (_host: String) {} call("a".into()) }
        { [] (_host: std::net::IpAddr) {} call([127, 0, 0, 1].into()) }
    stop_validating: "prevents a rollback"
        { [] (_host: std::net::IpAddr) {} call([127, 0, 0, 1].into()) }
        { [] (_host: String) {} call("a".into()) }
    tuple_to_list: "prevents a rollback"
        { [] (_at: (u8, u8)) {} call((1, 2)) }
        { [] (_at: Vec<u8>) {} call(vec![]) }
    change_map_values: "breaking"
        { [] (_all: BTreeMap<u8, bool>) {} call([(1, true)].into()) }
        { [] (_all: BTreeMap<u8, u8>) {} call([].into()) }
    rename_type: "compatible"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Line>) {} call(vec![Line { id: 1 }]) struct Line { id: u8 } }
    add_field: "breaking"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1, n: 2 }]) struct Item { id: u8, n: u8 } }
    add_field_with_default: "prevents a rollback"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1, n: 2 }]) struct Item { id: u8, #[serde(default)] n: u8 } }
    add_field_to_strict_type: "prevents a rollback"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) #[serde(deny_unknown_fields)] struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1, n: None }]) struct Item { id: u8, n: Option<u8> } }
    rename_all_fields: "breaking"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }])
            #[serde(rename_all = "UPPERCASE")] struct Item { id: u8 } }
    rename_field_with_alias: "prevents a rollback"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { sku: 1 }]) struct Item { #[serde(alias = "id")] sku: u8 } }
    add_field_alias: "compatible"
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { #[serde(alias = "code")] id: u8 } }
    add_variant: "prevents a rollback"
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Cash } }
        { [] (_pay: Pay) {} call(Pay::Card) enum Pay { Cash, Card } }
    remove_variant: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card) enum Pay { Cash, Card } }
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Cash } }
    reorder_variants: "compatible"
        { [] (_pay: Pay) {} call(Pay::Card) enum Pay { Cash, Card } }
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Card, Cash } }
    rename_variant_with_alias: "prevents a rollback"
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Cash } }
        { [] (_pay: Pay) {} call(Pay::Coins) enum Pay { #[serde(alias = "Cash")] Coins } }
    add_field_to_variant: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card {}) enum Pay { Cash, Card {} } }
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Cash, Card { n: u8 } } }
    add_tag: "breaking"
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Cash } }
        { [] (_pay: Pay) {} call(Pay::Cash) #[serde(tag = "type")] enum Pay { Cash } }
    remove_tagged_variant: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card) #[serde(tag = "type")] enum Pay { Cash, Card } }
        { [] (_pay: Pay) {} call(Pay::Cash) #[serde(tag = "type")] enum Pay { Cash } }
    add_tagged_field: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card { id: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { id: u8 } } }
        { [] (_pay: Pay) {} call(Pay::Card { id: 1, n: 2 })
            #[serde(tag = "type")] enum Pay { Cash, Card { id: u8, n: u8 } } }
    add_tagged_option: "prevents a rollback"
        { [] (_pay: Pay) {} call(Pay::Card { id: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { id: u8 } } }
        { [] (_pay: Pay) {} call(Pay::Card { n: Some(2), id: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { n: Option<u8>, id: u8 } } }
    narrow_tagged_option: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card { ids: Some(vec![300]) })
            #[serde(tag = "type")] enum Pay { Cash, Card { ids: Option<Vec<u32>> } } }
        { [] (_pay: Pay) {} call(Pay::Card { ids: None })
            #[serde(tag = "type")] enum Pay { Cash, Card { ids: Option<Vec<u8>> } } }
    rename_tagged_field_with_alias: "prevents a rollback"
        { [] (_pay: Pay) {} call(Pay::Card { id: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { id: u8 } } }
        { [] (_pay: Pay) {} call(Pay::Card { n: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { #[serde(alias = "id")] n: u8 } } }
    remove_variant_in_tagged_field: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card { brand: Brand::B })
            #[serde(tag = "type")] enum Pay { Cash, Card { brand: Brand } } enum Brand { A, B } }
        { [] (_pay: Pay) {} call(Pay::Card { brand: Brand::A })
            #[serde(tag = "type")] enum Pay { Cash, Card { brand: Brand } } enum Brand { A } }
    move_tagged_fields_to_struct: "compatible"
        { [] (_pay: Pay) {} call(Pay::Card { id: 1 })
            #[serde(tag = "type")] enum Pay { Cash, Card { id: u8 } } }
        { [] (_pay: Pay) {} call(Pay::Card(Card { id: 1 }))
            #[serde(tag = "type")] enum Pay { Cash, Card(Card) } struct Card { id: u8 } }
    add_adjacent_field: "breaking"
        { [] (_pay: Pay) {} call(Pay::Card { id: 1 })
            #[serde(tag = "type", content = "data")] enum Pay { Cash, Card { id: u8 } } }
        { [] (_pay: Pay) {} call(Pay::Card { id: 1, n: 2 })
            #[serde(tag = "type", content = "data")] enum Pay { Cash, Card { id: u8, n: u8 } } }
    add_flattened_field: "breaking"
        { [] (_item: Bill) {} [example of Bill] call(Bill { id: 1, rest: Rest { a: 1 } })
            struct Bill { id: u8, #[serde(flatten)] rest: Rest } struct Rest { a: u8 } }
        { [] (_item: Bill) {} [example of Bill] call(Bill { id: 1, rest: Rest { a: 1, b: 2 } })
            struct Bill { id: u8, #[serde(flatten)] rest: Rest } struct Rest { a: u8, b: u8 } }
    widen_field_beside_flattened: "prevents a rollback"
        { [] (_item: Cart) {} [example of Cart] call(Cart { id: 1, rest: Rest { a: 1 } })
            struct Cart { id: u8, #[serde(flatten)] rest: Rest } struct Rest { a: u8 } }
        { [] (_item: Cart) {} [example of Cart] call(Cart { id: 300, rest: Rest { a: 1 } })
            struct Cart { id: u32, #[serde(flatten)] rest: Rest } struct Rest { a: u8 } }
    flatten_fields: "compatible"
        { [] (_item: Line) {} call(Line { id: 1, a: 1 }) struct Line { id: u8, a: u8 } }
        { [] (_item: Line) {} [example of Line] call(Line { id: 1, rest: Rest { a: 1 } })
            struct Line { id: u8, #[serde(flatten)] rest: Rest } struct Rest { a: u8 } }
    change_recursive_type: "breaking"
        { [] (_pay: Pay) {} call(Pay::Split(Pay::Cash.into(), 1)) enum Pay { Split(Box<Pay>, u8), Cash } }
        { [] (_pay: Pay) {} call(Pay::Cash) enum Pay { Split(Box<Pay>, bool), Cash } }
    add_result: "breaking"
        { [] () {} call() }
        { [] () -> u8 { 1 } call() }
    widen_result: "prevents a rollback"
        { [] () -> u8 { 1 } call() }
        { [] () -> u32 { 300 } call() }
    rename_task: "breaking"
        { [] () {} call() }
        { [name = "rename_task_2"] () {} call() }
    rename_task_with_alias: "prevents a rollback"
        { [] () {} call() }
        { [name = "rename_task_with_alias_2", aliases = ["rename_task_with_alias"]] () {} call() }
    rename_task_in_two_steps: "compatible"
        { [aliases = ["rename_task_in_two_steps_2"]] () {} call() }
        { [name = "rename_task_in_two_steps_2", aliases = ["rename_task_in_two_steps"]] () {} call() }
    stay_in_queue: "compatible"
        { [queue = "mail"] () {} call() }
        { [queue = "mail", priority = 9] () {} call() }
    move_to_known_queue: "compatible"
        { [] () {} call() }
        { [queue = "mail"] () {} call() }
    move_to_new_queue: "prevents a rollback"
        { [] () {} call() }
        { [queue = "new"] () {} call() }
    abandon_queue: "breaking"
        { [queue = "old"] () {} call() }
        { [] () {} call() }
    move_unique_task: "breaking"
        { [unique] () {} call() }
        { [unique, queue = "mail"] () {} call() }
    add_option_to_key: "prevents a rollback"
        { [unique] (_id: u32) {} call(1) }
        { [unique] (_id: u32, _note: Option<u8>) {} call(1, None) }
    add_default_to_key: "prevents a rollback"
        { [unique] (_id: u32) {} call(1) }
        { [unique] (_id: u32, #[arg(default)] _note: u8) {} call(1, 0) }
    add_field_to_key: "breaking"
        { [unique] (_items: Vec<Item>) {} call(vec![Item { id: 1 }]) struct Item { id: u8 } }
        { [unique] (_items: Vec<Item>) {} call(vec![Item { id: 1, n: None }]) struct Item { id: u8, n: Option<u8> } }
    add_default_beside_key: "prevents a rollback"
        { [unique = "a-{id}"] (_id: u32) {} call(1) }
        { [unique = "a-{id}"] (_id: u32, #[arg(default)] _note: u8) {} call(1, 1) }
    rename_argument_of_key: "prevents a rollback"
        { [unique = "a-{id}"] (_id: u32) {} call(1) }
        { [unique = "a-{order}"] (#[arg(alias = "id")] _order: u32) {} call(1) }
    change_template: "breaking"
        { [idempotency_key = "a-{id}"] (_id: u32) {} call(1) }
        { [idempotency_key = "b-{id}"] (_id: u32) {} call(1) }
    change_display: "breaking"
        { [unique = "a-{id}"] (_id: u32) {} call(1) }
        { [unique = "a-{id}"] (_id: Id) {} call(Id(1))
            #[derive(Debug, thiserror::Error)] #[error("#{0}")] struct Id(u32); }
    rename_option_with_alias: "prevents a rollback"
        { [] (id: Option<u32>) { assert!(id.is_some()); } call(Some(1)) }
        { [] (#[arg(alias = "id")] _order: Option<u64>) {} call(Some(1)) }
    merge_arguments: "breaking"
        { [] (_a: u8, _b: u8) {} call(1, 2) }
        { [] (#[arg(alias = "b")] _a: u8) {} call(1) }
    remove_field_default: "breaking"
        { [] (_item: Item) {} call(Item { n: None })
            struct Item { #[serde(skip_serializing_if = "Option::is_none")] n: Option<u8> } }
        { [] (_item: Item) {} call(Item { n: None }) struct Item { #[serde(with = "Option")] n: Option<u8> } }
    add_skipped_field_to_key: "prevents a rollback"
        { [unique] (_item: Item) {} call(Item {}) struct Item {} }
        { [unique] (_item: Item) {} call(Item { n: None })
            struct Item { #[serde(skip_serializing_if = "Option::is_none")] n: Option<u8> } }
    skip_field_of_key: "breaking"
        { [unique] (_item: Item) {} call(Item { n: None }) struct Item { n: Option<u8> } }
        { [unique] (_item: Item) {} call(Item { n: None })
            struct Item { #[serde(skip_serializing_if = "Option::is_none")] n: Option<u8> } }
    list_to_set_in_key: "breaking"
        { [unique] (_ids: Vec<u8>) {} call([2, 1].into()) }
        { [unique] (_ids: std::collections::BTreeSet<u8>) {} call([2, 1].into()) }
    change_display_of_variant: "breaking"
        { [unique = "{pay}"] (_pay: Pay) {} call(Pay::B)
            #[derive(Debug, thiserror::Error)] enum Pay { #[error("a")] A, #[error("b")] B } }
        { [unique = "{pay}"] (_pay: Pay) {} call(Pay::B)
            #[derive(Debug, thiserror::Error)] enum Pay { #[error("a")] A, #[error("c")] B } }
    change_unique_mode: "breaking"
        { [unique] (_id: u32) {} call(1) }
        { [unique(until = "finished")] (_id: u32) {} call(1) }
}
