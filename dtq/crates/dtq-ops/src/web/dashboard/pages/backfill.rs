//! Backfill: which past periods would run? Every run of a period by hand begins here.

use dtq_core::internal::ids::unique_id;
use dtq_core::types::ScheduleId;
use maud::{Html, html};

use crate::common::periods::{Preview, lines};
use crate::diagnostics::finding::Level;
use crate::text::phrases::count;
use crate::web::Role;
use crate::web::dashboard::fields::{link, schedule_link};
use crate::web::dashboard::forms::{Field, Form};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{head, prose};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    visit.access.require(&[Role::Operate])?;
    let fields = &visit.fields;
    let id: ScheduleId = fields.required("id")?;
    let again = fields.get("again").is_some();
    let page = |headline: &str, buttons: Html, main: Html| {
        let buttons = html! { (buttons) a.button href=(schedule_link(&id)) { "Back" } };
        Page {
            is_live: false,
            ..Page::new("Schedules", headline, html! { (head(Level::Ok, headline, html! {}, buttons)) (main) })
        }
    };
    let read = async {
        let range = (fields.required("from")?, fields.required("to")?);
        Ok::<_, HttpError>(Preview::read(&visit.client().schedules(), &id, range, again).await?)
    };
    let preview = match read.await {
        Ok(preview) => preview,
        Err(error) => {
            let error = fields.get("from").map(|_| error);
            let page = page("Which days should run?", html! {}, range_form(&visit, error.as_ref()));
            return Ok(Page { status: error.map_or(page.status, |error| error.status()), ..page });
        }
    };

    let repeat = link("backfill", fields.iter().chain([("again", "on")]));
    let buttons = html! { @if !again && preview.have_run > 0 { a.button href=(repeat) { "Run those again too" } } };
    let main = html! {
        @if let Some(range) = preview.range {
            table.log {
                thead { tr { th { "Periods" } } }
                tbody { @for line in lines(&preview.info, &preview.periods) { tr { td { (line) } } } }
            }
            @let form = Form::new(&visit).hidden("schedule", &id).hidden("from", range.start).hidden("to", range.end);
            @let form = form.hidden("again", again).hidden("request", unique_id()).leading_to(&schedule_link(&id));
            (form.confirmation("backfill-schedule", &format!("Run {}", count(preview.periods.len() as u64, "period"))))
        }
    };
    Ok(page(&preview.headline(), buttons, main))
}

fn range_form(visit: &Visit, error: Option<&HttpError>) -> Html {
    let day = |label, name| Field::new(label, name).placeholder("2027-03-01").required();
    html! {
        form.confirm method="get" action="backfill" {
            p { "Both days count, in the schedule's zone. You can also enter times, or ages such as 7d." }
            @if let Some(error) = error { p.bad role="alert" { (prose(error.detail())) } }
            @for field in [Field::new("", "id"), day("First day", "from"), day("Last day", "to")] {
                (field.render(Some(&visit.fields)))
            }
            button.primary { "Show the periods" }
        }
    }
}
