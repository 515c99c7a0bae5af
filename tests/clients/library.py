"""PyPowerFlex, the library under Ansible's modules: every call for which Ashlar has something."""

import logging
import socket
import time
import unittest

import requests
import system
from PyPowerFlex import PowerFlexClient
from PyPowerFlex.exceptions import PowerFlexClientException

GIB = 1 << 30


class Case(unittest.TestCase):
    """A client that checks the gateway's certificate."""

    @classmethod
    def setUpClass(cls):
        cls.client = PowerFlexClient(
            gateway_address=system.HOST,
            gateway_port=system.PORT,
            username=system.USER,
            password=system.PASSWORD,
            verify_certificate=True,
            certificate_path=system.AUTHORITY,
        )
        cls.client.initialize()

    def refused(self, words, call, *arguments, **named):
        """The call fails, and says why."""
        with self.assertRaisesRegex(PowerFlexClientException, words):
            call(*arguments, **named)

    def one(self, objects, name):
        """The object of that name, found as Ansible's modules do."""
        found = objects.get(filter_fields={"name": name})
        self.assertEqual([thing["name"] for thing in found], [name])
        return found[0]

    def domain(self, name):
        """A protection domain that goes with the test."""
        made = self.client.protection_domain.create(name)
        self.addCleanup(self.client.protection_domain.delete, made["id"])
        return made

    def pool(self, domain, name):
        """A storage pool that goes with the test."""
        made = self.client.storage_pool.create("SSD", domain["id"], name=name, zero_padding_enabled=True)
        self.addCleanup(self.client.storage_pool.delete, made["id"])
        return made


class System(Case):
    """The system, its managers and its clients."""

    def test_the_system_is_described(self):
        shown = system.scli("system", "show")
        (found,) = self.client.system.get()
        self.assertEqual((found["id"], found["name"]), (shown["id"], shown["name"]))
        self.assertEqual(self.client.system.api_version(), "3.6")
        self.assertIsInstance(self.client.system.get_gateway_configuration_details(), dict)
        figures = self.client.system.query_selected_statistics(["numOfSds", "numOfVolumes", "userDataReadBwc"])
        self.assertEqual((figures["numOfSds"], figures["numOfVolumes"]), (shown["sds"], shown["volumes"]))
        self.assertEqual(set(figures["userDataReadBwc"]), {"totalWeightInKb", "numOccured", "numSeconds"})

    def test_managers_are_listed_and_renamed(self):
        cluster = self.client.system.get_mdm_cluster_details()
        managers = [cluster["master"], *cluster["slaves"], *cluster["tieBreakers"]]
        self.assertEqual({manager["id"] for manager in managers}, {mdm["id"] for mdm in system.scli("mdm", "list")})
        manager = cluster["slaves"][0]
        self.client.system.rename_mdm(manager["id"], "other")
        self.assertEqual(system.scli("mdm", "show", manager["id"])["name"], "other")
        self.client.system.rename_mdm(manager["id"], manager["name"])
        self.client.system.set_cluster_mdm_performance_profile("HighPerformance")
        self.refused("HighPerformance", self.client.system.set_cluster_mdm_performance_profile, "Compact")

    def test_clients_are_listed_and_renamed(self):
        client = self.one(self.client.sdc, "sdc1")
        self.assertEqual(client["sdcGuid"], system.scli("sdc", "show", "sdc1")["guid"])
        self.client.sdc.rename(client["id"], "web1")
        self.assertEqual(system.names("sdc"), {"web1"})
        self.client.sdc.rename(client["id"], "sdc1")
        mapped = self.client.sdc.get_mapped_volumes(client["id"])
        self.assertIn("demo", [volume["name"] for volume in mapped])
        figures = self.client.sdc.query_selected_statistics(["numOfMappedVolumes"])
        self.assertEqual(figures[client["id"]]["numOfMappedVolumes"], len(mapped))
        self.client.sdc.set_performance_profile(client["id"], "HighPerformance")
        self.refused("mapped", self.client.sdc.delete, client["id"])

    def test_what_other_systems_have_is_an_empty_list_here(self):
        client = self.client
        for absent in (
            client.snapshot_policy,
            client.replication_consistency_group,
            client.replication_pair,
            client.acceleration_pool,
        ):
            self.assertEqual(absent.get(), [])
        self.assertEqual(client.utility.get_statistics_for_all_snapshot_policies(), {})


class Servers(Case):
    """Protection domains, fault sets, storage pools, data servers and devices."""

    def test_a_protection_domain_is_made_renamed_and_removed(self):
        domains = self.client.protection_domain
        made = domains.create("racks")
        self.assertEqual(system.scli("protection-domain", "show", "racks")["id"], made["id"])
        domains.rename(made["id"], "rooms")
        self.assertEqual(self.one(domains, "rooms")["id"], made["id"])
        self.assertEqual((domains.get_sdss(made["id"]), domains.get_storage_pools(made["id"])), ([], []))
        self.assertEqual(domains.query_selected_statistics(["numOfSds"])[made["id"]]["numOfSds"], 0)
        self.refused("already", domains.create, "rooms")
        domains.delete(made["id"])
        self.assertNotIn("rooms", system.names("protection-domain"))

    def test_a_protection_domain_takes_the_settings_that_hold_anyway(self):
        domains, domain = self.client.protection_domain, self.domain("settings")["id"]
        domains.activate(domain)
        self.refused("always", domains.inactivate, domain)
        domains.network_limits(domain, rebuild_limit=0, rebalance_limit=0, vtree_migration_limit=0, overall_limit=0)
        self.refused("always", domains.network_limits, domain, rebuild_limit=10240)
        for enabled in (True, False):
            domains.set_rfcache_enabled(domain, enabled)
            self.assertEqual(domains.get(entity_id=domain)["rfcacheEnabled"], enabled)

    def test_a_fault_set_is_made_renamed_and_removed(self):
        sets, domain = self.client.fault_set, self.domain("halls")["id"]
        made = sets.create(domain, "north")
        self.assertEqual(system.scli("fault-set", "show", "north")["id"], made["id"])
        sets.rename(made["id"], "south")
        self.assertEqual(self.one(sets, "south")["id"], made["id"])
        self.assertEqual(sets.get_sdss(made["id"]), [])
        self.assertEqual(sets.query_selected_statistics(["numOfSds"])[made["id"]]["numOfSds"], 0)
        sets.delete(made["id"])
        self.assertNotIn("south", system.names("fault-set"))

    def test_a_storage_pool_is_made_renamed_and_removed(self):
        pools, domain = self.client.storage_pool, self.domain("pools")["id"]
        made = pools.create("SSD", domain, name="fast", use_rmcache=False, zero_padding_enabled=True)
        self.assertEqual(system.scli("storage-pool", "show", "fast")["id"], made["id"])
        pools.rename(made["id"], "faster")
        self.assertEqual(self.one(pools, "faster")["id"], made["id"])
        pools.delete(made["id"])
        self.assertNotIn("faster", system.names("storage-pool"))

    def test_a_storage_pool_is_described(self):
        pools, pool = self.client.storage_pool, self.one(self.client.storage_pool, "pool1")["id"]
        self.assertEqual({device["name"] for device in pools.get_devices(pool)}, system.names("device"))
        self.assertEqual({server["name"] for server in pools.get_sdss(pool)}, system.names("sds"))
        self.assertIn("demo", [volume["name"] for volume in pools.get_volumes(pool)])
        devices = len(system.names("device"))
        self.assertEqual(pools.get_statistics(pool)["numOfDevices"], devices)
        for figures in (
            pools.query_selected_statistics(["numOfDevices"], [pool]),
            self.client.utility.get_statistics_for_all_storagepools(),
        ):
            self.assertEqual(figures[pool]["numOfDevices"], devices)

    def test_a_storage_pool_takes_the_settings_that_hold_anyway(self):
        pools, pool = self.client.storage_pool, self.pool(self.domain("tuned"), "tuned")["id"]
        for setting, holds in (
            (pools.set_checksum_enabled, True),
            (pools.set_compression_method, "None"),
            (pools.set_external_acceleration_type, "None"),
            (pools.set_media_type, "SSD"),
            (pools.set_rebalance_enabled, True),
            (pools.set_rebuild_enabled, True),
            (pools.set_spare_percentage, 0),
            (pools.set_use_rfcache, False),
            (pools.set_use_rmcache, False),
            (pools.set_zero_padding_policy, True),
            (pools.set_rep_cap_max_ratio, 0),
            (pools.set_rmcache_write_handling_mode, "Cached"),
            (pools.set_rebuild_rebalance_parallelism_limit, 2),
            (pools.set_fragmentation_enabled, True),
        ):
            with self.subTest(setting.__name__):
                setting(pool, holds)
        pools.set_cap_alert_thresholds(pool, 80, 90)
        pools.set_persistent_checksum(pool, True, True, None)
        pools.modify_persistent_checksum(pool, True, None)
        for policy in (
            pools.rebalance_io_priority_policy,
            pools.set_vtree_migration_io_priority_policy,
            pools.set_protected_maintenance_mode_io_priority_policy,
        ):
            with self.subTest(policy.__name__):
                policy(pool, "favorAppIos", None, None)
        self.refused("always", pools.set_use_rmcache, pool, True)
        self.refused("always", pools.set_spare_percentage, pool, 10)

    def test_a_data_server_is_recorded_renamed_and_removed(self):
        servers, domain = self.client.sds, self.domain("servers")["id"]
        fault_set = self.client.fault_set.create(domain, "rack")["id"]
        self.addCleanup(self.client.fault_set.delete, fault_set)
        # Bound and silent: nobody else is there as long as the record stands.
        with socket.socket() as reserved:
            reserved.bind(("127.0.0.1", 0))
            port = reserved.getsockname()[1]
            address = [{"ip": "127.0.0.1", "role": "all"}]
            made = servers.create(domain, address, name="spare", fault_set_id=fault_set, sds_port=port)
            shown = system.scli("sds", "show", "spare")
            self.assertEqual((shown["id"], shown["addresses"]), (made["id"], [f"127.0.0.1:{port}"]))
            self.assertEqual(shown["fault_set"], "rack")
            servers.rename(made["id"], "spare2")
            self.assertEqual(self.one(servers, "spare2")["id"], made["id"])
            self.assertEqual(servers.get_devices(made["id"]), [])
            self.assertEqual(servers.query_selected_statistics(["numOfDevices"])[made["id"]]["numOfDevices"], 0)
            servers.set_performance_parameters(made["id"], "HighPerformance")
            servers.set_rmcache_enabled(made["id"], False)
            servers.set_rfcache_enabled(made["id"], False)
            servers.delete(made["id"])
        self.assertNotIn("spare2", system.names("sds"))

    def test_a_device_is_formatted_renamed_and_removed(self):
        devices, server = self.client.device, self.one(self.client.sds, "sds1")
        pool = self.pool({"id": server["protectionDomainId"]}, "shelf")["id"]
        path = system.DIRECTORY / "sds1" / "device-of-library"
        self.addCleanup(path.unlink)
        with path.open("wb") as file:
            file.truncate(GIB)
        made = devices.create(str(path), server["id"], name="disk", media_type="SSD", storage_pool_id=pool)
        shown = system.scli("device", "show", "disk")
        self.assertEqual((shown["id"], shown["path"], shown["storage_pool"]), (made["id"], str(path), "shelf"))
        devices.rename(made["id"], "disk2")
        self.assertEqual(self.one(devices, "disk2")["id"], made["id"])
        devices.set_media_type(made["id"], "SSD")
        self.assertEqual(devices.query_selected_statistics(["capacityInUseInKb"])[made["id"]]["capacityInUseInKb"], 0)
        devices.delete(made["id"])
        # It stays in the list until it is erased.
        deadline = time.monotonic() + 300
        while "disk2" in system.names("device"):
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.2)


class Nvme(Case):
    """NVMe targets and hosts."""

    def test_a_target_is_recorded_changed_and_removed(self):
        targets, domain = self.client.sdt, self.domain("for-targets")["id"]
        made = targets.create([{"ip": "127.0.9.1", "role": "HostOnly"}], "target", domain, 12200, 4421, 8010)["id"]
        targets.rename(made, "renamed")
        targets.add_ip(made, "127.0.9.2", "StorageOnly")
        targets.set_ip_role(made, "127.0.9.2", "StorageAndHost")
        targets.remove_ip(made, "127.0.9.1")
        targets.set_nvme_port(made, 4422)
        targets.set_discovery_port(made, 8011)
        self.refused("always 12200", targets.set_storage_port, made, 12201)
        targets.enter_maintenance_mode(made)
        found = self.one(targets, "renamed")
        self.assertEqual(found["ipList"], [{"ip": "127.0.9.2", "role": "StorageAndHost"}])
        self.assertEqual((found["nvmePort"], found["discoveryPort"], found["maintenanceState"]), (4422, 8011, "InMaintenance"))
        targets.exit_maintenance_mode(made)
        targets.delete(made)
        self.assertEqual(targets.get(), [])

    def test_a_host_is_recorded_limited_and_removed(self):
        made = self.client.host.create("nqn.2026-01.example:web", "web", 4, 10)["id"]
        self.client.host.modify_max_num_paths(made, "2")
        self.client.host.modify_max_num_sys_ports(made, "6")
        found = self.one(self.client.sdc, "web")
        self.assertEqual((found["hostType"], found["nqn"]), ("NVMeHost", "nqn.2026-01.example:web"))
        self.assertEqual((found["maxNumPaths"], found["maxNumSysPorts"]), (2, 6))
        self.assertEqual(self.client.host.get_related(made, "NvmeController"), [])
        self.client.sdc.delete(made)
        self.assertEqual(self.client.host.get(), [])

    def test_a_volume_is_published_and_unpublished_as_csi_powerflex_does_it(self):
        login = f"https://{system.HOST}:{system.PORT}/api/login"
        token = requests.get(login, auth=(system.USER, system.PASSWORD), verify=system.AUTHORITY, timeout=60).json()

        def call(path, body=None):
            url = f"https://{system.HOST}:{system.PORT}/api/{path}"
            answer = requests.request("GET" if body is None else "POST", url, json=body, auth=("", token), verify=system.AUTHORITY, timeout=60)
            self.assertEqual(answer.status_code, 200, answer.text)
            return answer.json()

        domain = self.one(self.client.protection_domain, "domain1")["id"]
        target = self.client.sdt.create([{"ip": "127.0.9.3", "role": "StorageAndHost"}], "portal", domain)["id"]
        self.assertEqual([found["ipList"][0]["ip"] for found in call("types/Sdt/instances")], ["127.0.9.3"])
        name, nqn = "0123456789abcdef0123456789abcde", "nqn.2014-08.org.nvmexpress:uuid:00000000-0000-4000-8000-000000000001"
        host = call("types/Host/instances", {"name": name, "nqn": nqn})["id"]
        own = self.client.system.get()[0]["id"]
        hosts = [found for found in call(f"instances/System::{own}/relationships/Sdc") if found["hostType"] == "NVMeHost"]
        self.assertEqual([(found["id"], found["name"], found["nqn"]) for found in hosts], [(host, name, nqn)])

        pool = self.one(self.client.storage_pool, "pool1")["id"]
        volume = self.client.volume.create(pool, 1, name="published", volume_type="ThinProvisioned")["id"]
        call(f"instances/Volume::{volume}/action/addMappedHost", {"hostId": host, "allowMultipleMappings": "FALSE"})
        call(f"instances/Volume::{volume}/action/setMappedSdcLimits", {"sdcId": host, "iopsLimit": "100"})
        (mapping,) = call(f"instances/Volume::{volume}")["mappedSdcInfo"]
        self.assertEqual([mapping[key] for key in ("sdcId", "sdcName", "hostType", "limitIops")], [host, name, "NVMeHost", 100])
        # The driver computes the NGUID, and looks for its link.
        (namespace,) = system.scli("nvme-host", "show", name)["namespaces"]
        self.assertEqual(namespace["device"], f"/dev/disk/by-id/nvme-eui.{volume}64b94e{own[-10:]}")
        call(f"instances/Volume::{volume}/action/removeMappedHost", {"hostId": host})
        self.assertFalse(call(f"instances/Volume::{volume}").get("mappedSdcInfo"))
        self.client.volume.delete(volume, "ONLY_ME")
        self.client.sdc.delete(host)
        self.client.sdt.delete(target)


class Volumes(Case):
    """Volumes, mappings and their limits."""

    def volume(self, name):
        """A volume of 1 GB, which is rounded up as other systems do."""
        pool = self.one(self.client.storage_pool, "pool1")["id"]
        return self.client.volume.create(pool, 1, name=name, volume_type="ThinProvisioned", compression_method="None")

    def test_a_volume_is_made_extended_renamed_and_removed(self):
        volumes, made = self.client.volume, self.volume("first")
        self.assertEqual(system.scli("volume", "show", "first")["size_bytes"], 8 * GIB)
        self.assertEqual(volumes.extend(made["id"], 16)["sizeInKb"], 16 << 20)
        self.assertEqual(system.scli("volume", "show", "first")["size_bytes"], 16 * GIB)
        self.refused("can only be increased", volumes.extend, made["id"], 1)
        volumes.rename(made["id"], "second")
        self.assertEqual(self.one(volumes, "second")["id"], made["id"])
        self.refused("name already in use", self.volume, "second")
        volumes.set_use_rmcache(made["id"], False)
        volumes.set_compression_method(made["id"], "None")
        volumes.set_volume_access_mode_limit(made["id"], "ReadWrite")
        volumes.delete(made["id"], "ONLY_ME")
        self.assertNotIn("second", system.names("volume"))
        self.refused("Could not find the volume", volumes.get, made["id"])

    def test_a_thick_volume_is_created(self):
        pool = self.one(self.client.storage_pool, "pool1")["id"]
        create = self.client.volume.create
        self.refused("can reserve only", create, pool, 8192, name="thick", volume_type="ThickProvisioned")
        made = create(pool, 1, name="thick", volume_type="ThickProvisioned")
        self.addCleanup(self.client.volume.delete, made["id"], "ONLY_ME")
        self.assertEqual(made["volumeType"], "ThickProvisioned")

    def test_a_volume_is_mapped_limited_and_unmapped(self):
        volumes, client, made = self.client.volume, self.one(self.client.sdc, "sdc1"), self.volume("mapped")
        self.assertIsNone(made["mappedSdcInfo"])
        mapped = volumes.add_mapped_sdc(made["id"], sdc_id=client["id"], access_mode="ReadWrite")
        self.assertEqual([mapping["sdcId"] for mapping in mapped["mappedSdcInfo"]], [client["id"]])
        self.refused("already mapped to this SDC", volumes.add_mapped_sdc, made["id"], sdc_id=client["id"])
        (limited,) = volumes.set_mapped_sdc_limits(
            made["id"], client["id"], bandwidth_limit=10240, iops_limit=100
        )["mappedSdcInfo"]
        self.assertEqual((limited["limitBwInMbps"], limited["limitIops"]), (10, 100))
        (mapping,) = system.scli("volume", "show", "mapped")["mapped_to"]
        self.assertEqual((mapping["iops"], mapping["bandwidth_bytes_per_s"]), (100, 10 << 20))
        self.refused("Volume is mapped", volumes.delete, made["id"], "ONLY_ME")
        self.assertIsNone(volumes.remove_mapped_sdc(made["id"], sdc_id=client["id"])["mappedSdcInfo"])
        self.refused("not mapped", volumes.remove_mapped_sdc, made["id"], sdc_id=client["id"])
        # As other clients name one.
        read_only = volumes.add_mapped_sdc(made["id"], sdc_guid=client["sdcGuid"], access_mode="ReadOnly")
        self.assertEqual(read_only["mappedSdcInfo"][0]["accessMode"], "ReadOnly")
        volumes.set_access_mode_for_sdc(made["id"], client["id"], "ReadWrite")
        (mapping,) = system.scli("volume", "show", "mapped")["mapped_to"]
        self.assertEqual(mapping["access"], "read-write")
        volumes.remove_mapped_sdc(made["id"], all_sdcs=True)
        self.assertEqual(system.scli("volume", "show", "mapped")["mapped_to"], [])
        volumes.delete(made["id"], "ONLY_ME")

    def test_snapshots_are_taken_together_and_removed_together(self):
        volumes, data, log = self.client.volume, self.volume("data"), self.volume("log")
        (found,) = self.client.system.get()
        wanted = [{"volumeId": data["id"], "snapshotName": "monday"}, {"volumeId": log["id"]}]
        taken = self.client.system.snapshot_volumes(found["id"], wanted, access_mode="ReadOnly")
        monday, other = (volumes.get(snapshot) for snapshot in taken["volumeIdList"])
        self.assertEqual((monday["name"], other["name"]), ("monday", "log-1"))
        self.assertEqual((monday["volumeType"], monday["ancestorVolumeId"]), ("Snapshot", data["id"]))
        self.assertEqual((monday["vtreeId"], monday["accessModeLimit"]), (data["vtreeId"], "ReadOnly"))
        self.assertEqual({monday["consistencyGroupId"], other["consistencyGroupId"]}, {taken["snapshotGroupId"]})
        self.client.system.remove_cg_snapshots(found["id"], taken["snapshotGroupId"])
        self.assertTrue({"monday", "log-1"}.isdisjoint(system.names("volume")))
        self.client.system.snapshot_volumes(found["id"], wanted)
        volumes.delete(data["id"], "WHOLE_VTREE")
        volumes.delete(log["id"], "INCLUDING_DESCENDANTS")
        self.assertTrue({"data", "monday", "log", "log-1"}.isdisjoint(system.names("volume")))

    def test_volumes_have_statistics(self):
        demo = self.one(self.client.volume, "demo")["id"]
        self.assertEqual(self.client.volume.get_statistics(demo)["numOfMappedSdcs"], 1)
        for figures in (
            self.client.volume.query_selected_statistics(["userDataReadBwc", "numOfMappedSdcs"])[demo],
            self.client.utility.get_statistics_for_all_volumes()[demo],
        ):
            self.assertEqual(figures["numOfMappedSdcs"], 1)
            self.assertEqual(set(figures["userDataReadBwc"]), {"totalWeightInKb", "numOccured", "numSeconds"})

    def test_a_snapshot_policy_covers_its_source_volumes(self):
        policies, source = self.client.snapshot_policy, self.volume("covered")
        made = policies.create(60, [24, 7], name="hourly", paused=True, snapshot_access_mode="ReadOnly")
        self.assertEqual((made["snapshotPolicyState"], made["maxVTreeAutoSnapshots"]), ("Paused", 31))
        self.assertEqual(policies.add_source_volume(made["id"], source["id"])["numOfSourceVolumes"], 1)
        self.assertEqual(self.client.volume.get(source["id"])["snplIdOfSourceVolume"], made["id"])
        system.scli("policy", "run", "hourly")
        deadline = time.monotonic() + 60
        while system.scli("policy", "show", "hourly")["pending"]:
            self.assertLess(time.monotonic(), deadline, "the run does not end")
        (snapshot,) = policies.get_statistics(made["id"])["autoSnapshotVolIds"]
        self.assertEqual(self.client.volume.get(snapshot)["snplIdOfAutoSnapshot"], made["id"])
        changed = policies.modify(made["id"], 1440, [3])
        self.assertEqual((changed["autoSnapshotCreationCadenceInMin"], changed["numOfRetainedSnapshotsPerLevel"]), (1440, [3]))
        self.refused("keep", policies.modify, made["id"], 1440, [0])
        policies.rename(made["id"], "daily")
        self.assertEqual(policies.get(made["id"])["name"], "daily")
        backups = system.scli("policy", "add", "--name", "backups", "--every", "1d", "--keep", "1", "--store", "nas")["id"]
        self.refused("(?i)not find|not found", policies.delete, backups)
        system.scli("policy", "remove", "backups")
        self.assertEqual(policies.resume(made["id"])["snapshotPolicyState"], "Active")
        self.assertEqual(policies.pause(made["id"])["snapshotPolicyState"], "Paused")
        self.assertEqual(policies.remove_source_volume(made["id"], source["id"], "Remove")["numOfAutoSnapshots"], 0)
        self.refused("Could not find the volume", self.client.volume.get, snapshot)
        policies.delete(made["id"])
        self.assertEqual(policies.get(), [])
        self.client.volume.delete(source["id"], "ONLY_ME")


if __name__ == "__main__":
    # The library logs each refusal, and many are asked for.
    logging.disable()
    unittest.main()
