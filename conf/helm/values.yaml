# See docs/kubernetes.md.
#
# To use this chart as a dependency, copy it to charts/dualmode in yours, and list it in Chart.yaml with
# `condition: dualmode.enabled`. Of the `global` values, only imagePullSecrets has an effect. Set nameOverride if your
# objects are named after the release too. To run several clusters in one release, give each an alias and a name.

# The image built from conf/Containerfile, with its tag. Required. Prefer the target nonroot.
image: ""
imagePullPolicy: ""
# A parent chart's global.imagePullSecrets are added to these.
imagePullSecrets: []

# Objects are named after the release. nameOverride makes that RELEASE-NAME, and fullnameOverride replaces it.
# Never change these two later: renamed members get new, empty volumes.
nameOverride: ""
fullnameOverride: ""
# To add this cluster to a release that already runs another, repeat its full name here. Otherwise `helm upgrade` takes it
# for a rename, and refuses.
addedCluster: ""

# The number of members. Lower it by less than half at a time. `helm upgrade` checks that, but `helm rollback` does not.
replicas: 3
# "required" keeps members on separate nodes. Use "preferred" on a cluster with fewer nodes than members.
antiAffinity: required
clusterDomain: cluster.local
# Members and proxies size their buffers from `limits.memory`. No limit is set by default, because an upgrade would
# impose it on a running cluster whose connections may need more. If the namespace has a quota on limits, set `limits`
# here, in backup.resources and in proxy.resources.
resources:
  requests: {cpu: 500m, memory: 512Mi}

# The keys from here to volumeMounts apply to all pods. The same keys under `backup` and `proxy` override them for those
# pods: labels, annotations and security contexts field by field, and the others as a whole.
# An existing ServiceAccount, for example one with a workload identity for the backups' bucket.
serviceAccountName: ""
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# These fields are set over the defaults, and "" removes one. Pods run with runAsNonRoot, the runtime's seccomp profile,
# and 65532 as runAsUser, runAsGroup and fsGroup. For OpenShift: {runAsUser: "", runAsGroup: "", fsGroup: ""}
# with the nonroot image. Helm drops a `null` in a parent chart's values. The defaults satisfy the Pod Security level
# "restricted".
podSecurityContext: {}
# The same for containers, which have a read-only root, no capabilities and no privilege escalation.
securityContext: {}
nodeSelector: {}
tolerations: []
# The members keep their antiAffinity in addition.
affinity: {}
# A constraint without a labelSelector counts the pods of the same component. To spread them over zones:
# [{topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
topologySpreadConstraints: []
# Further variables, volumes and mounts, as in a pod's manifest. For a bucket with a private CA, mount that CA and set
# SSL_CERT_FILE.
extraEnv: []
volumes: []
volumeMounts: []

storage:
  # A repair keeps the damaged copy beside the new one, so allow three times the size of the store.
  size: 8Gi
  className: ""

# How long a restarted member waits for absent members to confirm that its volume is not an older copy; by default 5s. If it
# is one, and the other member with its last writes is down, the cluster then loses those writes. "0" waits indefinitely.
witnessTimeout: ""

# Whether members whose volumes are all empty wait for a backup instead of founding an empty cluster. Set it to true once the
# cluster exists.
forbidEmptyCluster: false

# Whether members whose volumes are all empty found a cluster that serves nothing until `dualmode restore` has filled it. It
# also gives their pods the Secrets under `restore`. With restore.enabled, they restore the newest backup instead.
awaitRestore: false

# Further flags for the members, such as --auto-compaction-retention=1h.
extraArgs: []

# Certificates. Set either secretName or certManager.enabled.
tls:
  # A Secret with the files that `dualmode certs create` writes.
  secretName: ""
  certManager:
    enabled: false
    # An issuer that fills in ca.crt, such as {kind: ClusterIssuer, name: internal}. By default the chart creates a CA.
    issuerRef: {}
  # Only certificates with this common name may use the peer port, which grants full access.
  peerCommonName: peer

backup:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Empty disables backups.
  location: ""
  schedule: "0 * * * *"
  # Whether to store every change too, every 10 s. A Deployment then takes hourly backups, whatever the schedule.
  # Its pod is not ready while the backups fail or are behind.
  continuous: false
  keep: 24h,7d,4w
  # An age public key. Empty stores the backups unencrypted.
  encryptFor: ""
  # A Secret with the provider's variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecretName: ""
  # By default it requests 100m of CPU and 256Mi of memory.
  resources: {}

restore:
  # Whether a cluster whose volumes are all empty starts from the newest backup.
  enabled: false
  # Where to restore from, if not from backup.location: a URL, or a path in the first pod. It is only read, so a drill can name
  # production's backups here.
  location: ""
  # A Secret with the provider's variables for restoring, if not backup.credentialsSecretName.
  credentialsSecretName: ""
  # A Secret whose key identity.txt holds the age private key. Required with backup.encryptFor.
  identitySecretName: ""

proxy:
  enabled: false
  replicas: 2
  resources:
    requests: {cpu: 250m, memory: 128Mi}
  extraArgs: []
