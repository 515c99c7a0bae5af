<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Ashlar data client</short>
  <description>Other data clients, while this one owns a share.</description>
  <port protocol="tcp" port="7070"/>
</service>
