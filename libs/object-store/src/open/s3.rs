//! AWS S3 and compatible servers.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};

use super::bucket::{Bucket, client_options, no_retries, platform_variable};
use crate::{
    Provider, StoreError,
    checksums::{Checksums, with_checksums},
    store::Backend,
    transfer::{Signer, UploadList},
};

/// The variables with which ECS and EKS describe a container's role. Without them, the EC2 instance's role is used.
const ROLE_VARIABLES: [&str; 7] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
];

pub(super) fn backend(bucket: &Bucket<'_>, name: &str) -> Result<Backend, StoreError> {
    let args = bucket.args;
    let endpoint = bucket.endpoint("OGEL_S3_ENDPOINT", args.s3_endpoint.as_deref())?;
    let region = region(args.s3_region.as_deref(), endpoint).ok_or_else(|| {
        bucket.refused(
            "no S3 region is configured",
            "set OGEL_S3_REGION, or OGEL_S3_ENDPOINT for a store that is not AWS",
        )
    })?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(name)
        .with_region(region)
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        .with_disable_tagging(true)
        .with_retry(no_retries())
        .with_client_options(client_options(endpoint));
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    let is_aws = endpoint.is_none_or(|endpoint| aws_labels(endpoint).is_some());
    let secret = bucket.secret("OGEL_S3_SECRET_ACCESS_KEY", args.s3_secret_access_key_file.as_deref())?;
    match (args.s3_access_key_id.as_ref().filter(|id| !id.is_empty()), secret) {
        (Some(id), Some(secret)) => {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            if let Some(token) = bucket.variable("OGEL_S3_SESSION_TOKEN") {
                builder = builder.with_token(token);
            }
        }
        (None, None) if is_aws => builder = with_role(builder, platform_variable),
        _ => {
            return Err(bucket.refused(
                "both an access key id and a secret access key are required",
                "set OGEL_S3_ACCESS_KEY_ID and OGEL_S3_SECRET_ACCESS_KEY (or OGEL_S3_SECRET_ACCESS_KEY_FILE)",
            ));
        }
    }
    let checksums = (!is_aws).then(|| Checksums::new(builder.clone()));
    let store = if is_aws { with_checksums(builder) } else { builder }.build();
    let store = Arc::new(store.map_err(|error| bucket.refused(error, "check the S3 settings"))?);
    let server = endpoint.map_or_else(|| format!("https://s3.{region}.amazonaws.com"), str::to_owned);
    let signer = Signer::Aws(store.credentials().clone(), region.to_owned());
    let upload_list = Some(UploadList::new(format!("{server}/{name}"), signer, client_options(endpoint)));
    Ok(Backend { checksums, upload_list, ..Backend::of(store, Some(Provider::S3), bucket.settings) })
}

/// The labels of an S3 endpoint of AWS, from the one that names the service. Other servers can have names in
/// `amazonaws.com` too, for example behind a load balancer.
fn aws_labels(endpoint: &str) -> Option<Vec<&str>> {
    let host = endpoint.split_once("://")?.1.split(['/', ':']).next()?;
    let name = host.strip_suffix(".amazonaws.com").or(host.strip_suffix(".amazonaws.com.cn"))?;
    let labels: Vec<_> = name.split('.').skip_while(|label| !["s3", "s3-fips"].contains(label)).collect();
    (!labels.is_empty() && !labels.contains(&"elb")).then_some(labels)
}

/// The region for which requests are signed. AWS does not accept `auto`, but its endpoints contain their region.
fn region<'a>(configured: Option<&'a str>, endpoint: Option<&'a str>) -> Option<&'a str> {
    let configured = configured.filter(|region| !region.is_empty());
    let Some(endpoint) = endpoint else { return configured };
    let Some(labels) = aws_labels(endpoint) else { return configured.or(Some("auto")) };
    let of_endpoint = labels.into_iter().skip(1).find(|label| label.contains('-'));
    configured.filter(|region| *region != "auto").or(of_endpoint).or(Some("us-east-1"))
}

fn with_role(builder: AmazonS3Builder, variable: impl Fn(&str) -> Option<String>) -> AmazonS3Builder {
    ROLE_VARIABLES.iter().fold(builder, |builder, name| {
        match (name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>(), variable(name)) {
            (Ok(key), Some(value)) => builder.with_config(key, value),
            _ => builder,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_s_role_is_handed_on() {
        let builder = with_role(AmazonS3Builder::new(), |name| Some(format!("value of {name}")));
        for name in ROLE_VARIABLES {
            let key: AmazonS3ConfigKey = name.to_ascii_lowercase().parse().unwrap();
            assert_eq!(builder.get_config_value(&key), Some(format!("value of {name}")));
        }
    }

    #[test]
    fn an_endpoint_of_aws_determines_the_region() {
        for (configured, host, expected) in [
            (None, "s3.eu-west-1.amazonaws.com", "eu-west-1"),
            (Some("auto"), "s3.dualstack.eu-west-1.amazonaws.com:443", "eu-west-1"),
            (None, "bucket.vpce-1a-2b.s3.us-gov-west-1.vpce.amazonaws.com", "us-gov-west-1"),
            (None, "s3.cn-north-1.amazonaws.com.cn", "cn-north-1"),
            (None, "s3.amazonaws.com", "us-east-1"),
            (Some("eu-west-2"), "s3.amazonaws.com", "eu-west-2"),
            (None, "minio-1.eu-west-1.elb.amazonaws.com", "auto"),
            (None, "s3.eu-west-1.amazonaws.com.example", "auto"),
        ] {
            assert_eq!(region(configured, Some(&format!("https://{host}"))), Some(expected), "{host}");
        }
        assert_eq!(region(None, None), None);
    }
}
