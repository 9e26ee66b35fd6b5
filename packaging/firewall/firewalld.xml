<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>openMosix</short>
  <description>Discovery, load figures, migration and /mfs between the nodes of an openMosix cluster.</description>
  <port protocol="udp" port="1334"/>
  <port protocol="udp" port="5428"/>
  <port protocol="tcp" port="723"/>
  <port protocol="tcp" port="4660-5427"/>
  <protocol value="igmp"/>
</service>
