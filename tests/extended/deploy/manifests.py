"""Checks a file of manifests against the schemas of Kubernetes and KEDA, and prints them as JSON."""

import json
import sys

import kubernetes_validate
import yaml
from cloudcoil.models.keda.v1alpha1 import ScaledObject, TriggerAuthentication

KEDA = {"ScaledObject": ScaledObject, "TriggerAuthentication": TriggerAuthentication}

with open(sys.argv[1], encoding="utf-8") as file:
    manifests = list(yaml.safe_load_all(file))
for manifest in manifests:
    if manifest["kind"] in KEDA:
        KEDA[manifest["kind"]].model_validate(manifest, extra="forbid")
    else:
        kubernetes_validate.validate(manifest, "1.35", strict=True)
json.dump({f"{it['kind']} {it['metadata']['name']}": it for it in manifests}, sys.stdout)
