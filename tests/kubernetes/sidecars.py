"""Stand-ins for the CSI sidecars, which no package has. They call the real driver.

sidecars.py register            on a node: tells kubelet of the driver
sidecars.py control SOCKET      provisions claims, and attaches and detaches their volumes
"""

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

DRIVER = "ashlar.csi"
KUBELET = "/var/lib/kubelet"


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(*values):
    """Protobuf, with the field numbers from 1 on. None leaves one out."""
    encoded = b""
    for number, value in enumerate(values, 1):
        value = value.encode() if isinstance(value, str) else value
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        elif value is not None:
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
    return encoded


SINGLE_WRITER_MOUNT = message(None, b"", message(1))


def register():
    info = message("CSIPlugin", DRIVER, f"{KUBELET}/plugins/{DRIVER}/socket/csi.sock", "1.0.0")
    answers = {"GetInfo": lambda *_: info, "NotifyRegistrationStatus": lambda *_: b""}
    methods = {name: grpc.unary_unary_rpc_method_handler(answer) for name, answer in answers.items()}
    service = grpc.method_handlers_generic_handler("pluginregistration.Registration", methods)
    server = grpc.server(ThreadPoolExecutor(1), [service])
    server.add_insecure_port(f"unix:{KUBELET}/plugins_registry/{DRIVER}-reg.sock")
    server.start()
    server.wait_for_termination()


def run(*words, text=None):
    return subprocess.run(words, input=text, text=True, stdout=subprocess.PIPE, check=True).stdout


def provision(call, claim):
    name, namespace, uid = (claim["metadata"][key] for key in ("name", "namespace", "uid"))
    size = claim["spec"]["resources"]["requests"]["storage"]
    request = message(f"pvc-{uid}", message(int(size.removesuffix("Mi")) << 20), SINGLE_WRITER_MOUNT)
    for key, value in ("name", name), ("namespace", namespace):
        request += message(None, None, None, message(f"csi.storage.k8s.io/pvc/{key}", value))
    call("CreateVolume", request)
    volume = json.loads(run("scli", "-o", "json", "volume", "show", f"{namespace}/{name}"))
    spec = {
        "capacity": {"storage": size},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "ashlar",
        "claimRef": {"namespace": namespace, "name": name, "uid": uid},
        "csi": {"driver": DRIVER, "volumeHandle": volume["id"]},
    }
    record = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"pvc-{uid}"}, "spec": spec}
    run("kubectl", "apply", "--filename=-", text=json.dumps(record))


def attach(call, attachment, objects):
    def patch(change, *options):
        run("kubectl", "patch", "volumeattachment", about["name"], "--type=merge", "-p", json.dumps(change), *options)

    about, spec = attachment["metadata"], attachment["spec"]
    volume = objects["PersistentVolume", spec["source"]["persistentVolumeName"]]["spec"]["csi"]["volumeHandle"]
    if "deletionTimestamp" in about:
        call("ControllerUnpublishVolume", message(volume, about["annotations"]["node"]))
        patch({"metadata": {"finalizers": None}})
    elif not attachment["status"]["attached"]:
        node = objects["CSINode", spec["nodeName"]]["spec"]["drivers"][0]["nodeID"]
        patch({"metadata": {"finalizers": [f"{DRIVER}/attacher"], "annotations": {"node": node}}})
        call("ControllerPublishVolume", message(volume, node, SINGLE_WRITER_MOUNT))
        patch({"status": {"attached": True}}, "--subresource=status")


def control(socket):
    def call(method, request):
        channel.unary_unary(f"/csi.v1.Controller/{method}")(request, timeout=60)

    channel = grpc.insecure_channel(f"unix:{socket}", [("grpc.default_authority", "localhost")])
    while True:
        time.sleep(2)
        try:
            items = json.loads(run("kubectl", "get", "pvc,pv,volumeattachments,csinodes", "-A", "-o=json"))["items"]
            objects = {(item["kind"], item["metadata"]["name"]): item for item in items}
            for item in items:
                if item["kind"] == "PersistentVolumeClaim" and "volumeName" not in item["spec"]:
                    provision(call, item)
                elif item["kind"] == "VolumeAttachment":
                    attach(call, item, objects)
        except (grpc.RpcError, subprocess.CalledProcessError, TypeError) as error:
            print(error, flush=True)


{"register": register, "control": control}[sys.argv[1]](*sys.argv[2:])
