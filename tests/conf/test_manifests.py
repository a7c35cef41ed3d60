"""The chart's values, and its manifests as a real kube-apiserver validates them."""

import json
import re
import secrets
import shutil
import subprocess
import time

import httpx
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from dualmode.main import main
from tests.conf.chart import CHART, MINIMAL_VALUES, NAMESPACE, RELEASE, RenderError, needs, render
from tests.harness.processes import free_port, start_program
from tests.harness.servers import start_dualmode

pytestmark = needs("helm")

EVERYTHING = {
    "replicas": 5,
    "witnessTimeout": "5m",
    "forbidEmptyCluster": True,
    "antiAffinity": "preferred",
    "tls": {"certManager": {"enabled": True}},
    "storage": {"className": "fast"},
    "extraArgs": ["--auto-compaction-retention=1h"],
    "backup": {"location": "s3://bucket/etcd", "encryptFor": "age1example", "credentialsSecretName": "s3"},
    "restore": {"enabled": True, "identitySecretName": "identity"},
    "proxy": {"enabled": True},
}
OTHER_PODS = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "other"}}}
POD_SETTINGS = {
    "imagePullPolicy": "Always",
    "podSecurityContext": {"runAsUser": "", "runAsGroup": "", "fsGroup": "", "supplementalGroups": [1000680000]},
    "securityContext": {"readOnlyRootFilesystem": False},
    "nodeSelector": {"pool": "all"},
    "tolerations": [{"key": "pool", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [OTHER_PODS]}},
    "topologySpreadConstraints": [{"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}],
    "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/ca/ca.pem"}],
    "volumes": [{"name": "ca", "configMap": {"name": "ca"}}],
    "volumeMounts": [{"name": "ca", "mountPath": "/ca"}],
}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"image": ""}, "set image"),
        ({"tls": {}}, "exactly one of tls.secretName and tls.certManager.enabled"),
        ({"tls": {"secretName": "a", "certManager": {"enabled": True}}}, "exactly one of"),
        ({"restore": {"enabled": True}}, "needs backup.location"),
        ({"restore": {"enabled": True}, "backup": EVERYTHING["backup"]}, "needs restore.identitySecretName"),
        ({"restore": {"location": "s3://bucket/etcd"}}, "needs restore.enabled"),
        ({"podLabels": {"app.kubernetes.io/name": "other"}}, "podLabels cannot set"),
        ({"podAnnotations": {"dualmode/force-new-cluster": "true"}}, "only the one pod"),
        ({"podAnnotations": {"prometheus.io/port": 2381}}, "podAnnotations"),
        ({"enabled": False}, "condition of this dependency"),
        ({"nameOverride": "a" * 41}, "shorter fullnameOverride"),
        ({"podSecurityContext": {"enabled": False}}, "podSecurityContext has no field enabled"),
        ({"proxy": {"enabled": True, "securityContext": {"enabled": True}}}, "securityContext has no field enabled"),
        ({"extraEnv": [{"name": "ETCD_FORCE_NEW_CLUSTER", "value": "true"}]}, "only the one pod"),
        ({"extraEnv": [{"name": "DUALMODE_FORCE_NEW_CLUSTER", "value": "true"}]}, "only the one pod"),
        ({"extraEnv": [{"name": "ETCD_ROOT_PASSWORD", "value": "secret"}]}, "root logs in by certificate"),
        ({"replicaCount": 5}, "replicaCount"),
        ({"backup": {"location": "/backups"}}, "location"),
    ],
)
def test_values_that_cannot_work_are_refused(values, message):
    with pytest.raises(RenderError, match=message):
        render(**values)


def test_pods_mount_only_secrets_that_cert_manager_creates():
    """Pods mount every certificate except the CA's. The proxy's has no common name, which would identify a user."""
    manifests = render(**EVERYTHING)
    created = {manifest["spec"]["secretName"] for (kind, _), manifest in manifests.items() if kind == "Certificate"}
    mounted = {
        source["secret"]["name"]
        for template in pod_templates(manifests)
        for volume in template["spec"]["volumes"]
        if volume["name"] == "tls"
        for source in volume["projected"]["sources"]
    }
    assert mounted == created - {f"{RELEASE}-ca"}
    assert "commonName" not in manifests["Certificate", f"{RELEASE}-proxy"]["spec"]


def test_a_drill_reads_its_restore_location_and_writes_no_backups():
    restore = {"enabled": True, "location": "s3://bucket/etcd", "credentialsSecretName": "reader"}
    manifests = render(restore=restore, forbidEmptyCluster=True)
    (member,) = manifests["StatefulSet", RELEASE]["spec"]["template"]["spec"]["containers"]
    flags = {"--restore-from=s3://bucket/etcd", "--cluster-forbid-empty"}
    assert flags <= set(member["args"])
    assert member["envFrom"] == [{"secretRef": {"name": "reader"}}]
    assert "CronJob" not in {kind for kind, _ in manifests}


def test_all_pods_take_an_account_a_priority_and_metadata_which_the_backup_job_can_override():
    def settings(text):
        names = {"serviceAccountName": text, "priorityClassName": text}
        return names | {key: {"both": text, text: "true"} for key in ("podLabels", "podAnnotations")}

    values = EVERYTHING | settings("all") | {"backup": EVERYTHING["backup"] | settings("own")}
    templates = pod_templates(render(**values))
    assert len(templates) == 3
    for template in templates:
        metadata, spec = template["metadata"], template["spec"]
        text = "own" if metadata["labels"]["app.kubernetes.io/component"] == "backup" else "all"
        assert spec["serviceAccountName"] == spec["priorityClassName"] == text
        assert metadata["annotations"] == {"both": text, "all": "true", text: "true"}
        assert metadata["labels"].items() > metadata["annotations"].items()


def test_all_pods_take_the_usual_settings():
    for template in pod_templates(render(**EVERYTHING | POD_SETTINGS | {"antiAffinity": "required"})):
        spec, labels = template["spec"], template["metadata"]["labels"]
        [container], [spread] = spec["containers"], spec["topologySpreadConstraints"]
        kept = {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
        assert spec["securityContext"].keys() == kept | {"supplementalGroups"}
        assert spec["volumes"][0]["projected"]["defaultMode"] == 0o444
        assert container["securityContext"]["readOnlyRootFilesystem"] is False
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        assert container["imagePullPolicy"] == "Always"
        assert spread["labelSelector"] == {"matchLabels": labels}
        apart = spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert apart[0] == OTHER_PODS
        assert len(apart) == (2 if container["name"] == "member" else 1)
        found = {"extraEnv": container["env"], "volumeMounts": container["volumeMounts"]}
        for key in ("extraEnv", "volumeMounts", "volumes", "tolerations"):
            assert (spec | found)[key][-1:] == POD_SETTINGS[key]
        assert spec["nodeSelector"] == {"pool": "all"}


def test_the_backup_job_overrides_settings_for_itself_only():
    own = {"nodeSelector": {}, "podSecurityContext": {"runAsUser": 7}, "resources": {"limits": {"cpu": 1}}}
    values = EVERYTHING | {"nodeSelector": {"pool": "all"}, "backup": EVERYTHING["backup"] | own}
    for template in pod_templates(render(**values)):
        spec = template["spec"]
        is_backup = spec["containers"][0]["name"] == "backup"
        assert ("nodeSelector" not in spec) == ("limits" in spec["containers"][0]["resources"]) == is_backup
        assert spec["securityContext"]["runAsUser"] == (7 if is_backup else 65532)
        assert spec["securityContext"]["fsGroup"] == 65532


@pytest.mark.parametrize(("key", "name"), [("nameOverride", f"{RELEASE}-store"), ("fullnameOverride", "store")])
def test_a_renamed_release_equals_a_release_of_that_name_except_for_its_labels(key, name):
    def comparable(manifests):
        return re.sub(r'("app.kubernetes.io/(name|instance)": )"[^"]*"', "", json.dumps(list(manifests.values())))

    values = EVERYTHING | {"backup": {"location": "s3://bucket"}}
    assert comparable(render(**values, **{key: "store"})) == comparable(render(**values)).replace(RELEASE, name)


@pytest.mark.parametrize("values", [{"nameOverride": "store", "fullnameOverride": RELEASE}, {"nameOverride": "tc"}])
def test_the_selector_changes_only_with_the_name(values):
    name = values.get("fullnameOverride", f"{RELEASE}-tc")
    selector = render(**values)["Service", name]["spec"]["selector"]
    assert (selector["app.kubernetes.io/name"] == "dualmode") == (name == RELEASE)


def write_parent(directory):
    """Write a chart that has the aliases a, b and c of dualmode's."""
    shutil.copytree(CHART, directory / "charts" / "dualmode")
    aliases = [{"name": "dualmode", "version": "*", "alias": one, "condition": f"{one}.enabled"} for one in "abc"]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": aliases}
    (directory / "Chart.yaml").write_text(json.dumps(parent))
    return directory


@pytest.mark.parametrize(("names", "secrets"), [(("a", "b"), ["registry"]), ((RELEASE, "dualmode"), "registry")])
def test_two_aliases_in_a_parent_chart_select_only_their_own_pods(tmp_path, names, secrets):
    values = {
        alias: MINIMAL_VALUES | {"enabled": alias != "c", "nameOverride": "same", "fullnameOverride": name}
        for alias, name in zip("abc", (*names, "c"), strict=True)
    }
    values["global"] = {"imagePullSecrets": secrets, "other": 1}
    manifests = render(NAMESPACE, write_parent(tmp_path), **values)
    first, second = (manifests["Service", name]["spec"]["selector"] for name in names)
    assert first != second
    assert [pod["spec"]["imagePullSecrets"] for pod in pod_templates(manifests)] == [[{"name": "registry"}]] * 2


def pod_templates(manifests):
    specs = [manifest["spec"].get("jobTemplate", manifest)["spec"] for manifest in manifests.values()]
    return [spec["template"] for spec in specs if "template" in spec]


@pytest.fixture
def api(tmp_path):
    """Return a client of a kube-apiserver. It has the dualmode `member` that stores the objects, and its `token`."""
    token, port = secrets.token_hex(), free_port()
    (tmp_path / "tokens").write_text(f"{token},admin,1,system:masters\n")
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    (tmp_path / "key").write_bytes(key)
    headers = {"Authorization": f"Bearer {token}"}
    member = start_dualmode(tmp_path)
    flags = [f"--etcd-servers={member.url}", f"--cert-dir={tmp_path}", f"--token-auth-file={tmp_path}/tokens"]
    flags += ["--bind-address=127.0.0.1", f"--secure-port={port}", "--advertise-address=127.0.0.1"]
    flags += ["--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount"]
    flags += [f"--service-account-{name}-file={tmp_path}/key" for name in ("key", "signing-key")]
    flags += ["--service-account-issuer=test", "--service-cluster-ip-range=10.96.0.0/24"]
    server = start_program(["kube-apiserver", *flags], tmp_path / "kube-apiserver.log")
    try:
        with httpx.Client(
            base_url=f"https://127.0.0.1:{port}", headers=headers, verify=False, trust_env=False, timeout=60
        ) as client:
            deadline = time.monotonic() + 180
            while not is_ready(client):
                assert server.poll() is None, (tmp_path / "kube-apiserver.log").read_text()[-2000:]
                assert time.monotonic() < deadline, "kube-apiserver did not become ready"
                time.sleep(0.2)
            client.member, client.token = member, token
            yield client
    finally:
        server.kill()
        server.wait()
        member.stop()


def is_ready(client):
    try:
        return client.get("/readyz").is_success
    except httpx.TransportError:
        return False


def create(api, manifest):
    group = "api" if manifest["apiVersion"] == "v1" else "apis"
    path = f"/{group}/{manifest['apiVersion']}/namespaces/{NAMESPACE}/{manifest['kind'].lower()}s"
    return api.post(path, json=manifest, params={"fieldValidation": "Strict", "dryRun": "All"})


@pytest.mark.slow
@needs("kube-apiserver")
def test_kubernetes_accepts_the_manifests_in_a_restricted_namespace(api):
    """The chart's objects and pods pass the "restricted" Pod Security level without warnings. An ordinary pod fails."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.post("/api/v1/namespaces", json={"metadata": {"name": NAMESPACE, "labels": labels}}).raise_for_status()
    for manifests in (render(), render(**EVERYTHING), render(**EVERYTHING, **POD_SETTINGS)):
        built_in = [
            manifest for manifest in manifests.values() if not manifest["apiVersion"].startswith("cert-manager.io/")
        ]
        for template in pod_templates(manifests):
            spec = template["spec"] | {"volumes": [*template["spec"]["volumes"], {"name": "data", "emptyDir": {}}]}
            built_in.append({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": spec})
        for manifest in built_in:
            response = create(api, manifest)
            assert (response.status_code, response.headers.get("warning")) == (201, None), response.text
    unrestricted = {"containers": [{"name": "member", "image": "dualmode"}]}
    assert create(api, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": unrestricted}).is_error


@pytest.fixture
def kubeconfig(api, tmp_path):
    config = {
        "clusters": [{"name": "c", "cluster": {"server": str(api.base_url), "insecure-skip-tls-verify": True}}],
        "users": [{"name": "u", "user": {"token": api.token}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    return tmp_path / "kubeconfig"


@pytest.mark.slow
@needs("kube-apiserver")
def test_an_upgrade_that_would_lose_the_data_or_the_quorum_is_refused(kubeconfig, tmp_path):
    def upgrade(release, chart, values):
        """Return Helm's error, or "" if it has succeeded."""
        command = ["helm", "upgrade", "--install", release, chart, "--kubeconfig", kubeconfig, "--values", "-"]
        command += ["--namespace", "default", "--disable-openapi-validation"]
        result = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, timeout=120)
        return result.stderr if result.returncode else ""

    def alone(**values):
        return upgrade(RELEASE, CHART, MINIMAL_VALUES | values)

    def aliased(**values):
        return upgrade("shop", parent, {one: MINIMAL_VALUES | values.get(one, {"enabled": False}) for one in "abc"})

    assert alone() == ""
    assert "new, empty volumes" in alone(nameOverride=RELEASE)
    assert "would lose the quorum" in alone(replicas=1)
    assert alone(replicas=2) == alone(replicas=1) == ""

    parent = write_parent(tmp_path / "parent")
    assert aliased(a={}) == ""
    assert "new, empty volumes" in aliased(a={"nameOverride": "store"})
    added = {"fullnameOverride": "cache", "addedCluster": "cache"}
    assert aliased(a={"fullnameOverride": "shop"}, b=added) == ""
    assert "new, empty volumes" in aliased(a={}, b=added | {"fullnameOverride": "other"})

    assert upgrade("named", CHART, MINIMAL_VALUES | {"fullnameOverride": "own"}) == ""
    assert "new, empty volumes" in upgrade("named", CHART, MINIMAL_VALUES)
    assert "selector" in upgrade("named", CHART, MINIMAL_VALUES | {"fullnameOverride": "own", "nameOverride": "a"})


@pytest.fixture
def controllers(kubeconfig, tmp_path):
    """Run the controllers that delete namespaces and release volume claims."""
    flags = [f"--kubeconfig={kubeconfig}", "--secure-port=0", "--leader-elect=false"]
    flags += ["--controllers=namespace,pvc-protection", f"--flex-volume-plugin-dir={tmp_path}"]
    manager = start_program(["kube-controller-manager", *flags], tmp_path / "kube-controller-manager.log")
    yield
    manager.kill()
    manager.wait()


def wait_until_gone(api, path):
    deadline = time.monotonic() + 120
    while api.get(path).status_code != 404:
        assert time.monotonic() < deadline, f"{path} was not deleted"
        time.sleep(0.2)


@pytest.mark.slow
@needs("kube-apiserver", "kube-controller-manager")
def test_the_manuals_undo_brings_back_a_deleted_namespace(api, controllers, capsys):
    """Follows "Undoing a deletion in Kubernetes" in docs/recover/keys-deleted.md."""

    def ctl(*arguments):
        assert main(["ctl", "--endpoints", api.member.url, *map(str, arguments)], {}) == 0
        return capsys.readouterr().out

    def create_namespace(name):
        api.post("/api/v1/namespaces", json={"metadata": {"name": name}}).raise_for_status()
        return f"/api/v1/namespaces/{name}"

    shop, witness = create_namespace("shop"), create_namespace("witness")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    objects = {"configmaps": {"data": {"a": "1"}}, "persistentvolumeclaims": {"spec": claim}}
    for kind, fields in objects.items():
        api.post(f"{shop}/{kind}", json={"metadata": {"name": "x"}} | fields).raise_for_status()
    paths = [shop, *(f"{shop}/{kind}/x" for kind in objects)]
    uids = [api.get(path).json()["metadata"]["uid"] for path in paths]
    api.delete(shop).raise_for_status()
    wait_until_gone(api, shop)

    key = "/registry/namespaces/shop"
    revisions = [change["revision"] for change in json.loads(ctl("changes", key, "-w", "json"))["changes"]]
    assert "Terminating" in ctl("get", key, "--rev", revisions[-1] - 1, "-w", "fields")  # what must not come back
    before = revisions[1] - 1
    assert "Terminating" not in ctl("get", key, "--rev", before, "-w", "fields")
    ctl("undo", key, "--rev", before, "--only-deleted", "--apply")
    for kind in objects:
        ctl("undo", "--prefix", f"/registry/{kind}/shop/", "--rev", before, "--only-deleted", "--apply")

    # By the time the controllers have dealt with a later deletion, they have seen the restored objects.
    api.delete(witness).raise_for_status()
    wait_until_gone(api, witness)
    restored = [api.get(path).json()["metadata"] for path in paths]
    assert [(metadata.get("uid"), metadata.get("deletionTimestamp")) for metadata in restored] == [
        (uid, None) for uid in uids
    ]


def test_the_proxy_responds_to_its_probes_itself():
    """A forwarded probe needs another connection to a member, and its failure would restart a working proxy."""
    [container] = render(**EVERYTHING)["Deployment", f"{RELEASE}-proxy"]["spec"]["template"]["spec"]["containers"]
    paths = [container[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")]
    assert paths == ["/proxy/metrics", "/proxy/metrics", "/proxy/health"]


def test_continuous_backup_runs_the_same_job_as_a_deployment_with_only_a_readiness_probe():
    scheduled = render(backup=EVERYTHING["backup"])["CronJob", f"{RELEASE}-backup"]
    manifests = render(backup=EVERYTHING["backup"] | {"continuous": True})
    assert ("CronJob", f"{RELEASE}-backup") not in manifests
    pod = manifests["Deployment", f"{RELEASE}-backup"]["spec"]["template"]["spec"]
    [job] = pod["containers"]
    [port] = job.pop("ports")
    assert job.pop("readinessProbe")["httpGet"] == {"path": "/readyz", "port": port["name"]}
    job["args"].remove(f"--listen-metrics-urls=http://0.0.0.0:{port['containerPort']}")
    job["args"].remove("--continuous")
    assert pod | {"restartPolicy": "Never"} == scheduled["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    with pytest.raises(RenderError, match=r"needs backup\.location"):
        render(backup={"continuous": True})


def test_members_that_await_a_restore_can_read_the_backups_but_restore_none_by_themselves():
    backup, restore = {"location": "s3://bucket/etcd", "credentialsSecretName": "s3"}, {"identitySecretName": "key"}
    manifests = render(awaitRestore=True, backup=backup, restore=restore)
    [member] = manifests["StatefulSet", RELEASE]["spec"]["template"]["spec"]["containers"]
    assert [flag for flag in member["args"] if "restore" in flag] == ["--await-restore"]
    assert member["envFrom"] == [{"secretRef": {"name": "s3"}}]
    assert "/run/restore" in {mount["mountPath"] for mount in member["volumeMounts"]}


def test_the_defaults_of_removed_values_are_accepted_because_an_upgrade_reuses_them():
    assert render(maintenance=False, restore={"candidate": ""}) == render()
