# An NVMe target and an NVMe host.
- hosts: localhost
  gather_facts: false
  vars:
    gateway: &gateway
      hostname: localhost
      port: "{{ lookup('env', 'GATEWAY_PORT') }}"
      username: admin
      password: "{{ lookup('env', 'ASHLAR_PASSWORD') }}"
      state: "{{ state }}"
  tasks:
    - name: A target
      dellemc.powerflex.sdt:
        <<: *gateway
        sdt_name: target
        protection_domain_name: domain1
        sdt_ip_list:
          - { ip: 127.0.9.1, role: StorageAndHost }
        nvme_port: 4421
    - name: A host
      dellemc.powerflex.nvme_host:
        <<: *gateway
        nvme_host_name: web
        nqn: nqn.2026-01.example:web
