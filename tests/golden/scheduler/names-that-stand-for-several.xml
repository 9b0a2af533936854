<cib validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config><cluster_property_set id="options">
      <nvpair id="o1" name="stonith-enabled" value="false"/>
    </cluster_property_set></crm_config>
    <nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
    <resources>
      <template id="t" class="ocf" provider="pacemaker" type="Dummy"/>
      <template id="unused" class="ocf" provider="pacemaker" type="Dummy"/>
      <primitive id="t1" template="t"/>
      <primitive id="t2" template="t"/>
      <primitive id="a" class="ocf" provider="pacemaker" type="Dummy"/>
      <primitive id="b" class="ocf" provider="pacemaker" type="Dummy"/>
      <primitive id="c" class="ocf" provider="pacemaker" type="Dummy"/>
      <primitive id="web1" class="ocf" provider="pacemaker" type="Dummy"/>
      <primitive id="web2" class="ocf" provider="pacemaker" type="Dummy"/>
    </resources>
    <constraints>
      <rsc_location id="l1" rsc-pattern="^web[0-9]" node="n1" score="10"/>
      <rsc_location id="l2" rsc-pattern="!^web" node="n1" score="-5"/>
      <rsc_location id="l3" rsc="pair" node="n3" score="10"/>
      <rsc_location id="l4" rsc="unused" node="n3" score="10"/>
      <rsc_colocation id="k" rsc="t" with-rsc="c" score="INFINITY"/>
      <rsc_order id="r1" first="pair" then="t"/>
      <rsc_order id="r2"><resource_set id="s"><resource_ref id="web2"/><resource_ref id="pair"/></resource_set></rsc_order>
    </constraints>
    <tags><tag id="pair"><obj_ref id="a"/><obj_ref id="b"/></tag></tags>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="3" uname="n3" in_ccm="true" crmd="online" join="member" expected="member"/>
  </status>
</cib>
