<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Ashlar metadata manager</short>
  <description>Control connections, the other managers, the console and the REST API.</description>
  <port protocol="tcp" port="6611"/>
  <port protocol="tcp" port="9011"/>
  <port protocol="tcp" port="443"/>
</service>
