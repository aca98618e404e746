<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Wharf controller</short>
  <description>The API of a controller, and its Docker API. Machines and clients of the cluster need them.</description>
  <port protocol="tcp" port="7400"/>
  <port protocol="tcp" port="2376"/>
</service>
