<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Wharf node</short>
  <description>Traffic between containers, and images from neighbours. Only the other nodes need these ports.</description>
  <port protocol="udp" port="7481"/>
  <port protocol="udp" port="7482"/>
  <port protocol="tcp" port="7483"/>
</service>
