# Stores the data in Google Cloud Storage, in Azure Blob Storage, or in AWS S3 with the machine's role, instead of the volume `objects`:
#   docker-compose -f docker-compose.yml -f docker-compose.cloud.yml up -d
# Set the variables in `.env` (see .env.example) before the first start. Adding this file later moves no data.
x-bucket: &bucket
  OGEL_REMOTE: ${OGEL_BUCKET_URL:?set OGEL_BUCKET_URL to gs://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX or s3://BUCKET/PREFIX}
  OGEL_GCS_ENDPOINT: ${OGEL_GCS_ENDPOINT:-}
  OGEL_GCS_KEY: ${OGEL_GCS_KEY:-}
  OGEL_AZURE_ENDPOINT: ${OGEL_AZURE_ENDPOINT:-}
  OGEL_AZURE_KEY: ${OGEL_AZURE_KEY:-}
  OGEL_AZURE_SAS_TOKEN: ${OGEL_AZURE_SAS_TOKEN:-}
  OGEL_S3_REGION: ${OGEL_AWS_REGION:-}
  AZURE_CLIENT_ID: ${AZURE_CLIENT_ID:-}

services:
  safekeeper-1: {environment: {<<: *bucket}}
  safekeeper-2: {environment: {<<: *bucket}}
  safekeeper-3: {environment: {<<: *bucket}}
  pageserver: {environment: {<<: *bucket}}
  control-plane: {environment: {<<: *bucket}}
  copier: {environment: {<<: *bucket}}
  restore: {environment: {<<: *bucket}}
