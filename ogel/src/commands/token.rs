//! `ogel keys` and `ogel token`: who may talk to storage nodes.

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Context, bail};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::auth::{Claims, Scope, SigningKey, TokenId, sign};
use serde_json::json;

use super::{print, revocation};
use crate::{
    layout::Layout,
    platform_keys,
    tokens::{CLUSTER_DAYS, READER_DAYS, in_days, new_key},
};

/// Options of `ogel keys`.
#[derive(clap::Args)]
pub struct KeysArgs {
    #[command(subcommand)]
    verb: KeysVerb,
}

#[derive(clap::Subcommand)]
enum KeysVerb {
    /// Create a key pair: FILE (the private key) and FILE.pub (the public key, for the servers' --auth-keys)
    New {
        /// Path of the private key file, which must not exist
        file: PathBuf,
    },
    /// Create the keys and tokens that services use to authenticate to each other, in one directory each for storage,
    /// control-plane, computes and proxy. Existing files are kept
    Platform {
        /// Output directory
        folder: PathBuf,
        /// UID of the system user that the services run as; the computes directory remains owned by the current user
        #[arg(long, value_name = "UID")]
        owner: Option<u32>,
    },
    /// Create a cluster CA in the directory ca, and the services' certificate in the directory tls, for
    /// OGEL_CLUSTER_TLS_DIR. Existing files are kept
    Tls(crate::cluster_ca::Args),
}

/// Options of `ogel token`.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct TokenArgs {
    #[command(subcommand)]
    verb: Option<revocation::Verb>,
    /// Private key file created by `ogel keys new`
    #[arg(long, env = "OGEL_PRIVATE_KEY", value_name = "FILE", required = true)]
    key: Option<PathBuf>,
    /// Scope of access that the token grants
    #[arg(long, default_value = "tenant")]
    scope: Scope,
    /// Tenant ID (32 hexadecimal digits), for the scopes `tenant`, `reader` and `replica`
    #[arg(long, value_name = "ID")]
    tenant: Option<TenantId>,
    /// Restrict the token to this timeline of the tenant
    #[arg(long, value_name = "ID", requires = "tenant")]
    timeline: Option<TimelineId>,
    /// Number of days until the token expires [default: 365 for the scopes `reader` and `replica`, else 3650]
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: Option<u64>,
}

/// Carries out `ogel keys`.
pub fn keys(args: &KeysArgs, json: bool) -> anyhow::Result<ExitCode> {
    match &args.verb {
        KeysVerb::New { file } => {
            let public = new_key(file)?;
            print(json, &json!({"private": file, "public": public}), |_| {
                format!("private key: {}\npublic key: {}", file.display(), public.display())
            });
        }
        KeysVerb::Tls(args) => {
            let (made, folder) = (args.create()?, &args.folder);
            print(json, &json!({"folder": folder, "made": made}), |_| match made.len() {
                0 => format!("{}: all certificates already exist; use --renew to replace them", folder.display()),
                count => format!("{}: wrote {count} keys and certificates", folder.display()),
            });
        }
        KeysVerb::Platform { folder, owner } => {
            let made = platform_keys::make(folder, *owner)?;
            print(json, &json!({"folder": folder, "made": made}), |_| match made.len() {
                0 => format!("{}: all keys and tokens already exist", folder.display()),
                count => format!("{}: created {count} keys and tokens", folder.display()),
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Carries out `ogel token`.
pub fn token(layout: &Layout, args: &TokenArgs, json: bool) -> anyhow::Result<ExitCode> {
    if let Some(verb) = &args.verb {
        return revocation::run(layout, verb, json).map(|()| ExitCode::SUCCESS);
    }
    if (args.scope == Scope::Tenant || args.scope.is_read_only()) != args.tenant.is_some() {
        bail!("--tenant is required for the scopes tenant, reader and replica, and is not allowed for other scopes");
    }
    let days = args.days.unwrap_or(if args.scope.is_read_only() { READER_DAYS } else { CLUSTER_DAYS });
    let claims = Claims { scope: args.scope, tenant: args.tenant, timeline: args.timeline, exp: in_days(days)? };
    let token = sign(&SigningKey::load(args.key.as_ref().context("--key is required")?)?, &claims);
    print(json, &json!({"token": token, "id": TokenId::of(&token).to_string(), "exp": claims.exp}), |_| token.clone());
    Ok(ExitCode::SUCCESS)
}
