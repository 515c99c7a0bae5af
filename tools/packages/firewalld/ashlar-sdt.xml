<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Ashlar NVMe target</short>
  <description>NVMe hosts: I/O and discovery.</description>
  <port protocol="tcp" port="4420"/>
  <port protocol="tcp" port="8009"/>
</service>
