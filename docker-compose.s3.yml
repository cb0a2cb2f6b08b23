# Pages and finished WAL in a bucket (Cloudflare R2, AWS S3, or what speaks its protocol) instead of the volume `objects`:
#   docker-compose -f docker-compose.yml -f docker-compose.s3.yml up -d
# The variables stand in `.env`, see .env.example. Do not switch a cluster that holds data: neither place knows what the other has.
x-s3: &s3
  OGEL_REMOTE: s3://${OGEL_S3_BUCKET:?set OGEL_S3_BUCKET to the name of the bucket}/${OGEL_S3_PREFIX:-ogelbase}
  OGEL_S3_ENDPOINT: ${OGEL_S3_ENDPOINT:?set OGEL_S3_ENDPOINT, for R2 https://ACCOUNT.r2.cloudflarestorage.com, for AWS https://s3.REGION.amazonaws.com}
  OGEL_S3_REGION: ${OGEL_S3_REGION:-auto}
  OGEL_S3_ACCESS_KEY_ID: ${OGEL_S3_ACCESS_KEY_ID:?set OGEL_S3_ACCESS_KEY_ID}
  OGEL_S3_SECRET_ACCESS_KEY: ${OGEL_S3_SECRET_ACCESS_KEY:?set OGEL_S3_SECRET_ACCESS_KEY}

services:
  safekeeper-1: {environment: {<<: *s3}}
  safekeeper-2: {environment: {<<: *s3}}
  safekeeper-3: {environment: {<<: *s3}}
  pageserver: {environment: {<<: *s3}}
  control-plane: {environment: {<<: *s3}}
  copier: {environment: {<<: *s3}}
  restore: {environment: {<<: *s3}}
