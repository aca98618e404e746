<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Wharf registry</short>
  <description>The registry of a cluster. Nodes and clients that push or pull images need it.</description>
  <port protocol="tcp" port="5000"/>
</service>
