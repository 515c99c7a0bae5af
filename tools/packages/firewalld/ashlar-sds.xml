<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Ashlar data server</short>
  <description>Data clients and other data servers, for up to 32 processes on a host.</description>
  <port protocol="tcp" port="7072-7103"/>
</service>
