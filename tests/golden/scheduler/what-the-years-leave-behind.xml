<cib validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config><cluster_property_set id="options">
      <nvpair id="o1" name="stonith-enabled" value="false"/>
      <nvpair id="o2" name="expected-quorum-votes" value="3"/>
    </cluster_property_set></crm_config>
    <nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
    <resources>
      <primitive id="a" class="ocf" provider="pacemaker" type="Dummy">
        <meta_attributes id="m"><nvpair id="m1" name="owner" value="sales"/></meta_attributes>
      </primitive>
    </resources>
    <constraints><rsc_location id="l" rsc="a" node="gone" score="INFINITY"/></constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="3" uname="n3" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="9" uname="gone" ha="dead" in_ccm="false" crmd="offline" join="down" expected="down"/>
  </status>
</cib>
