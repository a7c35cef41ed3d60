# An addition to compose.yml, with which empty members restore the newest backup. See docs/containers.md#restoring.
x-restoring: &restoring
  environment:
    DUALMODE_RESTORE_FROM: /backups
    DUALMODE_CLUSTER_FORBID_EMPTY: "true"
  volumes: ["backups:/backups:ro"]

services:
  m1: *restoring
  m2: *restoring
  m3: *restoring
