<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Ashlar replicator</short>
  <description>The replicators of peers.</description>
  <port protocol="tcp" port="11088"/>
</service>
