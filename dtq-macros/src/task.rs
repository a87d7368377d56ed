//! `#[dtq::task]`.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Expr, FnArg, Path, ReturnType, Signature, Type};

use crate::entries::{self, Entry, OptionTable, Value};
use crate::errors::Errors;
use crate::function::{self, Function, Input};
use crate::options::{set, some};
use crate::params::{self, Argument, Param};
use crate::{options, suggest, types, values};

const OPTIONS: &OptionTable = &[
    ("name rename task", "name = \"charge\""),
    ("aliases alias", "aliases = [\"old_name\"]"),
    ("queue", "queue = \"high\""),
    ("priority", "priority = 9"),
    ("max_attempts retries max_retries retry attempts", "max_attempts = 5"),
    ("timeout deadline time_limit", "timeout = \"30s\""),
    ("backoff retry_delay", "backoff = fixed(\"5s\")"),
    ("permanent_if fatal_if retry_if", "permanent_if = is_permanent"),
    ("retention result_ttl keep_result", "retention = \"1h\""),
    ("ttl expires expires_in", "ttl = \"1h\""),
    ("dead_letter dlq", "dead_letter = false"),
    ("concurrency max_concurrency concurrency_limit max_running", "concurrency = 10"),
    ("rate rate_limit throttle", "rate = \"100/m\""),
    ("burst", "burst = 10"),
    ("group group_by partition partition_by", "group = \"{tenant}\""),
    ("group_concurrency", "group_concurrency = 3"),
    ("group_rate", "group_rate = \"10/s\""),
    ("idempotency_key key idempotent", "idempotency_key = \"order-{order}\""),
    ("batch batch_size", "batch(size = 100, wait = \"1s\")"),
    ("debounce", "debounce(key = \"{user}\", wait = \"10s\")"),
    ("unique dedup deduplicate unique_by unique_for lock", "unique = \"order-{order}\""),
    ("cron schedule crontab", "cron = \"*/5 * * * *\""),
    ("tz timezone zone", "tz = \"Europe/Berlin\""),
    ("every interval", "every = \"30s\""),
    ("missed catch_up misfire", "missed = \"skip\""),
    ("overlap", "overlap = \"skip\""),
    ("crate", "crate = \"path::to::dtq\""),
];

const IDEMPOTENCY: &OptionTable = &[("key", "key = \"order-{order}\""), ("keep", "keep = \"24h\"")];

const GROUP: &OptionTable = &[("key", "key = \"{tenant}\"")];

const UNIQUE: &OptionTable = &[
    ("key", "key = \"order-{order}\""),
    ("until", "until = \"started\""),
    ("period", "period = \"10m\""),
    ("on_conflict", "on_conflict = \"replace\""),
];

const BATCH: &OptionTable = &[("size max", "size = 100"), ("wait timeout", "wait = \"1s\"")];

const DEBOUNCE: &OptionTable =
    &[("key", "key = \"{user}\""), ("wait delay", "wait = \"10s\""), ("max_wait", "max_wait = \"5m\"")];

/// The parts of a task that its code is generated from.
struct Task {
    function: Function,
    params: Vec<Param>,
    /// True when the signature has errors. Then the function stays next to a type whose functions accept any arguments,
    /// so that the code which uses the task causes no further errors.
    is_broken: bool,
    private: TokenStream,
    /// The stored name.
    name: String,
    /// Statements that set the fields of `def`.
    def: TokenStream,
    /// The functions `idempotency`, `unique` and `group`.
    keys: TokenStream,
    permanent_if: Option<Path>,
    /// True if a call may be merged into another one, so that a workflow must not await it.
    merges: bool,
}

pub(crate) fn task(args: TokenStream, item: TokenStream) -> TokenStream {
    function::expand((args, item), "a task", OPTIONS, |Input { function, is_broken, settings, private }, mut errors| {
        let before = errors.count();
        let name = function.sig.ident.unraw().to_string();
        let params = params::validate(&function.sig, "Context", &mut errors);
        let mut names = Vec::new();
        for argument in params::arguments(&params) {
            if argument.ident == "_" {
                errors.at(&argument.ident, "use a plain name: it is also the argument's name in the payload");
            }
            for name in argument.aliases.iter().cloned().chain([argument.name()]) {
                if names.contains(&name) {
                    errors.at(&argument.ident, format!("`{name}` is the name or the alias of two arguments"));
                }
                names.push(name);
            }
        }
        if let ReturnType::Type(_, ty) = &function.sig.output {
            types::check_stored(ty, "a task's result", &mut errors);
        }
        let is_broken = is_broken || errors.count() > before;
        let (def, keys) = Default::default();
        let mut task =
            Task { function, params, is_broken, private, name, def, keys, permanent_if: None, merges: false };
        // Both options would generate the function `unique`. `compare` reports this.
        let is_debounced = settings.iter().any(|entry| entry.key == "debounce");
        for entry in settings.iter().filter(|entry| entry.key != "unique" || !is_debounced) {
            let assigned = task.option(entry, &mut errors);
            task.def.extend(assigned);
        }
        task.compare(&settings, &mut errors);
        let errors = errors.into_tokens(&function::attributes(&task.function.attrs, "cfg"));
        let function = function::stripped(&task.function);
        let task = task.expand();
        quote!(#errors #function #task)
    })
}

impl Task {
    /// Validates one option. Returns the statement that sets its field of `def`.
    fn option(&mut self, entry: &Entry, errors: &mut Errors) -> Option<TokenStream> {
        match entry.name().as_str() {
            "name" => {
                self.name = values::name(entry.set(errors)?, "task", errors)?.value();
                None
            }
            "permanent_if" => {
                self.permanent_if = options::permanent_if(entry.set(errors)?, errors);
                None
            }
            "idempotency_key" | "unique" | "group" | "debounce" => self.key(entry, errors),
            "batch" => self.batch(entry, errors),
            "dead_letter" => Some(set(&entry.key, &values::boolean(entry.set(errors)?, errors)?)),
            "aliases" => {
                let Expr::Array(names) = values::peel(entry.set(errors)?) else {
                    errors.at(&entry.key, format!("write a list of names: `{}`", entry.example));
                    return None;
                };
                let names: Vec<_> = names.elems.iter().filter_map(|name| values::name(name, "task", errors)).collect();
                Some(set(&entry.key, &quote!(&[#(#names),*])))
            }
            _ => options::assign(entry, &self.private, errors),
        }
    }

    /// `idempotency_key`, `unique`, `debounce` or `group`: a template, or a list with the template as its `key`.
    fn key(&mut self, entry: &Entry, errors: &mut Errors) -> Option<TokenStream> {
        let private = &self.private;
        let (known, ty, function) = match &*entry.name() {
            "unique" => (UNIQUE, quote!(#private::Unique), quote!(unique)),
            "debounce" => (DEBOUNCE, quote!(#private::Unique), quote!(unique)),
            "group" => (GROUP, quote!(::std::string::String), quote!(group)),
            _ => (IDEMPOTENCY, quote!(#private::Idempotency), quote!(idempotency)),
        };

        let fields = match &entry.value {
            Value::List(fields) => entries::parse(fields.clone(), known, errors),
            _ => Vec::new(),
        };
        let find = |name: &str| fields.iter().find(|field| field.key == name);
        let (template, names) = values::template(find("key").unwrap_or(entry).set(errors)?, errors)?;

        if names.is_empty() && entry.key == "idempotency_key" {
            errors.at(
                &template,
                "the key has no argument, so all calls would be one task: write one, as in \"order-{order}\"",
            );
        }
        if let (Some(_), Some(period)) = (find("until"), find("period")) {
            errors.at(&period.key, "a key is held either `until` a point or for a `period`: remove one of the two");
        }

        let mut settings = match &*entry.name() {
            "debounce" => {
                self.merges = true;
                let Some(wait) = find("wait") else {
                    errors.at(&entry.key, format!("`debounce` needs a time to wait: write `{}`", entry.example));
                    return None;
                };
                debounce(wait, find("max_wait"), private, errors)?
            }
            _ => TokenStream::new(),
        };
        for field in fields.iter().filter(|field| !["key", "wait", "max_wait"].contains(&&*field.name())) {
            let name = &field.key;
            let value = field.set(errors)?;
            settings.extend(match name.to_string().as_str() {
                "keep" | "period" => {
                    let time = values::millis(value, 1, errors)?;
                    let time = quote!(#private::millis(#time));
                    if name == "keep" { quote!(.keep(#time)) } else { quote!(.until(#private::Until::Period(#time))) }
                }
                "until" => {
                    let until = values::one_of(value, &["finished", "started"], errors)?;
                    quote!(.until(#private::Until::#until))
                }
                _ => {
                    let way = values::one_of(value, &["skip", "replace", "reschedule", "error"], errors)?;
                    self.merges |= way == "Replace" || way == "Reschedule";
                    quote!(.on_conflict(#private::OnConflict::#way))
                }
            });
        }

        let known: Vec<_> = params::arguments(&self.params).map(Argument::name).collect();
        let known: Vec<_> = known.iter().map(String::as_str).collect();
        let mut parts = Vec::new();
        for name in &names {
            match params::arguments(&self.params).find(|argument| argument.name() == *name) {
                Some(Argument { ident, ty, .. }) => {
                    let field = function::without_lints(ident);
                    parts.push(quote_spanned!(function::at(ty.span())=> &self.#field));
                }
                None => errors
                    .at(&template, format!("`{name}` is no argument of the task: {}", suggest::hint(name, &known))),
            }
        }

        let key = quote!(#private::key(#template, &[#(#parts),*]));
        let key = if entry.key == "group" { key } else { quote!(#ty::new(#key) #settings) };
        self.keys.extend(quote! {
            fn #function(&self) -> ::core::option::Option<#ty> { ::core::option::Option::Some(#key) }
        });
        // The definition shows a debounced task as one with a unique key.
        let field = if entry.key == "debounce" { Ident::new("unique", entry.key.span()) } else { entry.key.clone() };
        Some(set(&field, &some(template)))
    }

    /// `batch`: a size, or a list with the `size` and the `wait`.
    fn batch(&self, entry: &Entry, errors: &mut Errors) -> Option<TokenStream> {
        let private = &self.private;
        let fields = match &entry.value {
            Value::List(fields) => entries::parse(fields.clone(), BATCH, errors),
            _ => Vec::new(),
        };
        let find = |name: &str| fields.iter().find(|field| field.key == name);
        let size = find("size").unwrap_or(entry).set(errors)?;
        let size = values::integer(size, 2..=u32::MAX, "the maximum number of tasks in a batch, 2 or more", errors)?;
        let wait = find("wait").map_or(Some(1000), |wait| values::millis(wait.set(errors)?, 1, errors))?;
        let each = params::arguments(&self.params).find(|argument| argument.each)?;
        let name = each.name();
        let aliases = &each.aliases;
        let each = quote!(&[#name #(, #aliases)*]);
        let batch = quote!(#private::BatchOptions::new(#size, #private::millis(#wait), #each));
        Some(set(&entry.key, &some(batch)))
    }

    /// The signature with the return type for one task. With `batch`, a `Vec` contains one for each.
    fn signature_for_one(&self) -> Signature {
        let mut sig = self.function.sig.clone();
        if let ReturnType::Type(_, ty) = &mut sig.output
            && self.is_batch()
            && let Some(item) = types::item(ty)
        {
            **ty = item.clone();
        }
        sig
    }

    /// True for a function that takes many tasks at once.
    fn is_batch(&self) -> bool {
        self.arguments().any(|argument| argument.each)
    }

    /// True for a function that takes `flow: &Flow`.
    fn is_workflow(&self) -> bool {
        self.params.iter().any(|param| matches!(param, Param::Flow(_)))
    }

    /// Errors that concern several options.
    fn compare(&self, settings: &[Entry], errors: &mut Errors) {
        let find = |name: &str| settings.iter().find(|entry| entry.key == name);
        if self.is_workflow() {
            let limits = ["timeout", "max_attempts", "concurrency", "rate", "group", "batch"];
            for entry in limits.into_iter().filter_map(find) {
                errors.at(&entry.key, "a workflow only calls tasks: write this option on the task that it limits");
            }
            if self.function.sig.asyncness.is_none() {
                errors.at(&self.function.sig.ident, "a workflow awaits its steps: write `async fn`");
            }
            for param in &self.params {
                match param {
                    Param::State(ty) => {
                        errors.at(ty, "a workflow only calls tasks: take shared state in the task that uses it");
                    }
                    Param::Context(span) => {
                        errors.at_span(*span, "a workflow takes `flow: &Flow` in place of a context");
                    }
                    _ => {}
                }
            }
        }

        let mut each = params::arguments(&self.params).filter(|argument| argument.each);
        match (find("batch"), each.next()) {
            (Some(batch), None) => {
                errors.at(&batch.key, "mark the argument that is collected, as in `#[each] documents: Vec<String>`");
            }
            (None, Some(Argument { ident, .. })) => {
                errors
                    .at(ident, "`#[each]` belongs to a batch: write `#[dtq::task(batch(size = 100, wait = \"1s\"))]`");
            }
            (Some(_), Some(_)) => {
                if let Some(Argument { ident, .. }) = each.next() {
                    errors.at(ident, "a batch collects one argument: put both into one type, or into a tuple");
                }
                for param in &self.params {
                    if let Param::Context(span) = param {
                        errors.at_span(*span, "a batch has many tasks, and so no context: remove this");
                    }
                }
                for entry in ["concurrency", "group_concurrency"].into_iter().filter_map(find) {
                    errors.at(
                        &entry.key,
                        "it counts tasks, not batches, and would only make the batches smaller: remove it",
                    );
                }
            }
            (None, None) => {}
        }

        if let (Some(unique), Some(_)) = (find("unique"), find("debounce")) {
            errors.at(&unique.key, "the `key` of `debounce` is a unique key: remove this one");
        }
        if let (Some(burst), None) = (find("burst"), find("rate").or(find("group_rate"))) {
            errors.at(&burst.key, "`burst` belongs to a rate: write `rate = \"100/m\"` beside it");
        }
        for entry in ["group_concurrency", "group_rate"].into_iter().filter_map(find) {
            if find("group").is_none() {
                let message =
                    format!("`{}` belongs to a group: write `group = \"{{tenant}}\"` beside it", entry.name());
                errors.at(&entry.key, message);
            }
        }

        let cron = find("cron");
        let every = find("every");
        for (option, schedule) in [("tz", cron), ("missed", cron.or(every)), ("overlap", cron.or(every))] {
            if let (Some(entry), None) = (find(option), schedule) {
                errors.at(&entry.key, format!("`{option}` belongs to a schedule: write `cron = \"..\"` beside it"));
            }
        }
        if cron.or(every).is_some() {
            for entry in [cron.and(every), find("unique"), find("debounce"), find("idempotency_key"), find("group")]
                .into_iter()
                .flatten()
            {
                let message = "a scheduled task has one schedule and no keys: remove this, or add it at run time";
                errors.at(&entry.key, message);
            }
            for Argument { ident, .. } in params::arguments(&self.params).filter(|argument| !argument.default) {
                errors
                    .at(ident, format!("a schedule calls the task without arguments: write `#[arg(default)] {ident}`"));
            }
        }

        if !values::is_name(&self.name, true) {
            let rule = values::name_rule("task");
            errors.at(&self.function.sig.ident, format!("not a task name: {rule}, in `#[dtq::task(name = \"..\")]`"));
        }
    }

    /// The type of the task: its arguments, its implementation of `Task`, the functions that enqueue it, and its
    /// registration.
    fn expand(&self) -> TokenStream {
        let Self { function: Function { attrs, vis, sig, .. }, params, private, name, keys, .. } = self;
        if sig.receiver().is_some() {
            // An `impl` with a method cannot contain a type.
            return TokenStream::new();
        }

        let ident = function::without_lints(&sig.ident);
        let inherited_attributes = function::inherited_attributes(attrs);
        let docs = function::docs(attrs, &format!("The arguments of the task `{name}`, and what enqueues it."));
        let deprecated = function::attributes(attrs, "deprecated");
        let fields = self.arguments().map(|argument| {
            let name = function::without_lints(&argument.ident);
            let ty = &argument.ty;
            let docs = &argument.docs;
            let about = docs
                .is_empty()
                .then(|| format!("The argument `{}`.", argument.name()))
                .map(|text| quote!(#[doc = #text]));
            quote!(#about #(#docs)* #vis #name: #ty)
        });

        let output = self.output();
        let def = self.definition();
        let states = params::states(params, private);
        let stored = self.stored();
        let handler = self.handler();
        let enqueue = self.enqueue();
        let by_key = self.by_key();
        let step = (!self.merges).then(|| quote!(#inherited_attributes impl #private::StepTask for #ident {}));

        quote! {
            #docs #inherited_attributes #(#deprecated)*
            #[allow(private_interfaces, clippy::pub_underscore_fields)]
            #vis struct #ident { #(#fields),* }
            #inherited_attributes
            #[allow(private_interfaces, dead_code)]
            impl #ident { #enqueue #by_key }
            #inherited_attributes
            impl #private::Task for #ident {
                #output
                const DEF: #private::TaskDef = { #def };
                #states
                #keys
                #stored
                #handler
            }
            #step
            #private::register! { #inherited_attributes TASKS: Registration<#ident> }
        }
    }

    /// The arguments, if all of them are valid.
    fn arguments(&self) -> impl Iterator<Item = &Argument> + Clone {
        params::arguments(&self.params).filter(|_| !self.is_broken)
    }

    /// `enqueue` and `enqueue_many`.
    fn enqueue(&self) -> TokenStream {
        let Self { function: Function { vis, sig, .. }, private, name, .. } = self;
        let one = format!("Enqueues the task `{name}`: set options on the call, then await it.");
        let many = format!("Enqueues many calls of the task `{name}`, in one round trip a batch.");
        let many = quote!(#[doc = #many] #vis fn enqueue_many);

        if self.is_broken {
            let is_argument = |input: &&FnArg| match input {
                FnArg::Typed(input) => {
                    let context_type =
                        types::reference(&input.ty).is_some_and(|ty| types::is_called(&ty.elem, &["Context"]));
                    !context_type && !input.attrs.iter().any(|attr| attr.path().is_ident("state"))
                }
                FnArg::Receiver(_) => false,
            };
            let taken = sig.inputs.iter().filter(is_argument).map(|_| quote!(_: impl ::core::marker::Sized));
            return quote! {
                #[doc = #one] #vis fn enqueue(#(#taken),*) -> #private::Call<Self> { ::core::unreachable!() }
                #many<T>(_: impl ::core::iter::IntoIterator<Item = T>) -> #private::CallMany<Self> { ::core::unreachable!() }
            };
        }

        let names: Vec<_> = self.arguments().map(|argument| function::without_lints(&argument.ident)).collect();
        let types: Vec<_> = self.arguments().map(|argument| &argument.ty).collect();
        let (item, pattern) = match (types.as_slice(), names.as_slice()) {
            ([ty], [name]) => (quote!(#ty), quote!(#name)),
            _ => (quote!((#(#types),*)), quote!((#(#names),*))),
        };

        quote! {
            #[doc = #one]
            #vis fn enqueue(#(#names: #types),*) -> #private::Call<Self> {
                #private::Call::new(Self { #(#names),* })
            }
            #many(__calls: impl ::core::iter::IntoIterator<Item = #item>) -> #private::CallMany<Self> {
                #private::CallMany::new(__calls, |#pattern| Self { #(#names),* })
            }
        }
    }

    /// The function that finds a task by its idempotency key. Every task has it, because a call can set a key.
    fn by_key(&self) -> TokenStream {
        let Self { function: Function { vis, .. }, private, name, .. } = self;
        let docs = format!("Finds the task `{name}` with this idempotency key: await the lookup for its handle.");
        quote! {
            #[doc = #docs]
            #vis fn by_key(__key: impl ::core::convert::Into<::std::string::String>) -> #private::KeyLookup<Self> {
                #private::KeyLookup::new(__key)
            }
        }
    }

    /// The result type.
    fn output(&self) -> TokenStream {
        let private = &self.private;
        let sig = &self.signature_for_one();
        let (first, last) = match &sig.output {
            ReturnType::Type(_, ty) if !self.is_broken || self.returns_stored(ty) => function::ends(ty),
            _ => {
                return quote!(
                    type Output = ();
                );
            }
        };
        let output = function::item_of_output(sig, quote!(#private::IntoOutcome), "Output");
        let keyword = quote_spanned!(first=> type);
        quote_spanned!(last=> #keyword Output = #output;)
    }

    /// True for a return type without errors of its own.
    fn returns_stored(&self, ty: &Type) -> bool {
        let mut errors = Errors::default();
        types::check_stored(ty, "it", &mut errors);
        errors.count() == 0 && self.function.sig.generics.params.is_empty()
    }

    /// The options.
    fn definition(&self) -> TokenStream {
        let Self { function: Function { sig, .. }, private, name, def, .. } = self;
        let names = self.arguments().map(Argument::name);
        let aliases = self.arguments().flat_map(|argument| &argument.aliases);
        let blocking = sig.asyncness.is_none();
        let workflow = self.is_workflow().then(|| quote!(def.workflow = true;));
        // The location of this call is that of the task in messages, so it must be that of the function's name.
        let new = function::respan_as_user_code(quote!(#private::TaskDef::new(#name)), sig.ident.span());

        quote! {
            let mut def = #new;
            #def
            def.arguments = &[#(#names),*];
            def.argument_aliases = &[#(#aliases),*];
            def.blocking = #blocking;
            #workflow
            def
        }
    }

    /// Encodes and decodes the arguments. Each uses one trait of its type, at the location of the type, so that an
    /// unsuitable type causes one error.
    fn stored(&self) -> TokenStream {
        let private = &self.private;
        let call = |ty: &Type, function: &str, arguments: TokenStream| {
            let (_, last) = function::ends(ty);
            let function = function::item_of(ty, quote!(#private::Argument), function);
            let call = quote_spanned!(last=> #function(#arguments));
            quote!(#call?)
        };
        let writes = self.arguments().map(|argument| {
            let field = function::without_lints(&argument.ident);
            let name = argument.name();
            call(&argument.ty, "write", quote!(&self.#field, #name, __to))
        });
        let reads = self.arguments().map(|argument| {
            let Argument { ident, ty, default, aliases, .. } = argument;
            let field = function::without_lints(ident);
            let name = argument.name();
            let names = quote!(&[#name #(, #aliases)*]);
            let value = if *default {
                let fallback = function::item_of(ty, quote!(#private::Fallback), "fallback");
                call(ty, "take_or", quote!(__from, #names, #fallback))
            } else {
                call(ty, "take", quote!(__from, #names))
            };
            quote!(#field: #value)
        });
        quote! {
            fn write(&self, __to: &mut #private::Fields) -> #private::Written {
                #(#writes;)*
                ::core::result::Result::Ok(())
            }
            fn read(__from: &mut #private::Payload<'_>) -> #private::Read<Self> {
                ::core::result::Result::Ok(Self { #(#reads),* })
            }
        }
    }

    /// The call of the user's function with its arguments.
    fn handler(&self) -> TokenStream {
        let private = &self.private;
        let sig = &self.function.sig;
        let name = &sig.ident;
        // The location of the error when the function's future is not `Send`.
        let spanned_private = function::respan(private.clone(), name.span());
        let span = function::at(name.span());
        let head = quote_spanned!(span=> async fn handler(__ctx: #spanned_private::Context, __args: Self) -> #spanned_private::AttemptOutcome);
        if self.is_broken {
            return quote!(#head { ::core::unreachable!() });
        }

        let call = params::call(sig, &self.params, "of", private, |argument| {
            if argument.each {
                quote!(__each)
            } else {
                let field = function::without_lints(&argument.ident);
                quote!(__args.#field)
            }
        });
        // Within the body, so that the compiler reports an error in one of them only once, and not for the future, too.
        let checks = self.arguments().map(|one| function::item_of(&one.ty, quote!(#private::Movable), "assert"));
        let returned = self.signature_for_one();
        let outcome = function::outcome(&returned, quote!(#private::IntoOutcome), self.permanent_if.as_ref(), private);
        let checks = quote!(let _ = (#(#checks,)*););

        let Some(each) = self.arguments().find(|argument| argument.each) else {
            return quote!(#head { #checks #call #outcome });
        };
        let each = function::without_lints(&each.ident);
        let has_results = matches!(&sig.output, ReturnType::Type(_, ty) if types::item(ty).is_some());
        let outcome = if has_results { quote!(#private::each(__it, |__it| #outcome)) } else { outcome };
        let batch = quote_spanned!(span=>
            async fn batch(__ctx: #spanned_private::Context, __calls: ::std::vec::Vec<Self>) -> #spanned_private::AttemptOutcome);
        quote! {
            #head { #private::only(Self::batch(__ctx, ::std::vec![__args]).await) }
            #batch {
                #checks
                let mut __calls = __calls.into_iter();
                let ::core::option::Option::Some(__args) = __calls.next() else {
                    return #private::AttemptOutcome::Batch(::std::vec::Vec::new());
                };
                let __each = ::core::iter::once(__args.#each).chain(__calls.map(|__call| __call.#each)).collect();
                #call
                #outcome
            }
        }
    }
}

/// The times of a debounced task. By default it waits ten times as long at most.
fn debounce(wait: &Entry, max_wait: Option<&Entry>, private: &TokenStream, errors: &mut Errors) -> Option<TokenStream> {
    let wait = values::millis(wait.set(errors)?, 1, errors)?;
    let max_wait = match max_wait {
        Some(max_wait) => values::millis(max_wait.set(errors)?, wait, errors)?,
        None => wait.saturating_mul(10),
    };
    Some(quote!(.debounce(#private::millis(#wait), #private::millis(#max_wait))))
}

#[cfg(test)]
#[test]
fn every_option_is_documented_where_people_look() {
    let known: std::collections::BTreeSet<_> =
        OPTIONS.iter().map(|(names, _)| names.split(' ').next().unwrap()).collect();
    for (text, heading) in [
        (include_str!("../../dtq/src/lib.rs"), "/// # Options"),
        (include_str!("../../docs/guide/tasks.md"), "## Options"),
    ] {
        // The rows of the table: `| `queue` | ..` or `| `queue = ".."` | ..`.
        let section = text.split_once(heading).unwrap().1.lines().skip(1);
        let rows = section.take_while(|line| !line.contains("# ")).filter_map(|line| line.split_once("| `"));
        let documented: std::collections::BTreeSet<_> =
            rows.map(|(_, row)| row.split(['`', ' ', '(']).next().unwrap()).collect();
        assert_eq!(documented, known, "the table of options under {heading}");
    }
}
