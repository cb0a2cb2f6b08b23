apiVersion: v2
name: ogelbase
description: PostgreSQL with copy-on-write branches, point-in-time recovery and scale to zero
version: 0.5.0
# The images' tag. The release workflow sets it.
appVersion: latest
kubeVersion: ">=1.31.0-0"
