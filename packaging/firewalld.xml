<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>shimai</short>
  <description>Traffic between shimai nodes: the cluster, and replication on DRBD's usual ports and on those of volumes.</description>
  <port protocol="tcp" port="7780"/>
  <port protocol="tcp" port="7788-7799"/>
  <port protocol="tcp" port="17000-17999"/>
</service>
