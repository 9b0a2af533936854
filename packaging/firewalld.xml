<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>shimai</short>
  <description>What the nodes of shimai say to each other: the cluster, and replication on DRBD's usual ports.</description>
  <port protocol="tcp" port="7780"/>
  <port protocol="tcp" port="7788-7799"/>
</service>
