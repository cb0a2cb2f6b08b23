//! The account of the Neon API. There is one user, in one organization.

use axum::{Json, extract::Path};
use control_plane_catalog::problem::Problem;
use jiff::Timestamp;
use ogel_api::v2::{
    Right,
    answers::{Auth, BillingAccount, Organization, Organizations, PaymentSource, Region, Regions, User},
};
use ogel_service::http::described::get;

use super::{
    Routes,
    view::{ORGANISATION, REGION, USER},
};

pub const NAME: &str = "local";
const EMAIL: &str = "local@localhost.localdomain";
const PLAN: &str = "self-hosted";

pub fn routes() -> Routes {
    Routes::default()
        .at("/auth", get("Returns the authentication method of the request.", auth).needs(Right::Read))
        .at("/users/me", get("Returns the current user.", async || Json(me())).needs(Right::Read))
        .at("/users/me/organizations", get("Lists the user's organizations.", organizations).needs(Right::Read))
        .at("/organizations/{id}", get("Returns an organization.", show_organisation).needs(Right::Read))
        .at("/regions", get("Lists regions.", regions).needs(Right::Read))
}

async fn auth() -> Json<Auth> {
    Json(Auth { account_id: USER.into(), auth_method: "api_key_user".into() })
}

fn me() -> User {
    let none = String::new;
    User {
        id: USER.into(),
        name: NAME.into(),
        last_name: none(),
        login: NAME.into(),
        email: EMAIL.into(),
        image: none(),
        plan: PLAN.into(),
        active_seconds_limit: 0,
        compute_seconds_limit: 0,
        projects_limit: -1,
        branches_limit: -1,
        max_autoscaling_limit: 0.0,
        billing_account: BillingAccount {
            state: "active".into(),
            payment_source: PaymentSource { r#type: none() },
            subscription_type: "free_v3".into(),
            payment_method: "none".into(),
            quota_reset_at_last: Timestamp::UNIX_EPOCH,
            name: NAME.into(),
            email: EMAIL.into(),
            address_city: none(),
            address_country: none(),
            address_line1: none(),
            address_line2: none(),
            address_postal_code: none(),
            address_state: none(),
        },
        auth_accounts: Vec::new(),
    }
}

fn organisation() -> Organization {
    Organization {
        id: ORGANISATION.into(),
        name: NAME.into(),
        handle: NAME.into(),
        plan: PLAN.into(),
        managed_by: "console".into(),
        created_at: Timestamp::UNIX_EPOCH,
        updated_at: Timestamp::UNIX_EPOCH,
    }
}

async fn organizations() -> Json<Organizations> {
    Json(Organizations { organizations: vec![organisation()] })
}

async fn show_organisation(Path(id): Path<String>) -> Result<Json<Organization>, Problem> {
    if id == ORGANISATION { Ok(Json(organisation())) } else { Err(Problem::not_found("organization", &id)) }
}

async fn regions() -> Json<Regions> {
    let (name, nowhere) = ("Local".into(), || "0".into());
    let region = Region { region_id: REGION.into(), name, default: true, geo_lat: nowhere(), geo_long: nowhere() };
    Json(Regions { regions: vec![region] })
}
