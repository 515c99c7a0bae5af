# One step for a replication group, at the gateway on the port `at`.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: The group
      dellemc.powerflex.replication_consistency_group:
        hostname: localhost
        port: "{{ at }}"
        username: admin
        password: "{{ lookup('file', directory + '/admin-password') }}"
        rcg_name: site
        rpo: 60
        protection_domain_name: domain1
        remote_peer:
          hostname: localhost
          port: "{{ lookup('env', 'PEER_PORT') }}"
          username: admin
          password: "{{ lookup('env', 'PEER_PASSWORD') }}"
          protection_domain_name: domain1
        rcg_state: "{{ step | default(omit) }}"
        pause_mode: "{{ 'StopDataTransfer' if step | default('') == 'pause' else omit }}"
