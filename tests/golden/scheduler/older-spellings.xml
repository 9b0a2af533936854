<cib crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-score" name="master-ax:0" value="10"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <master id="a">
        <instance_attributes id="a-parameters">
          <nvpair id="a-fixed" name="fixed" value="0"/>
          <nvpair id="a-loose" name="loose" value="7"/>
        </instance_attributes>
        <primitive id="ax" class="ocf" provider="pacemaker" type="Stateful">
          <instance_attributes id="ax-parameters">
            <nvpair id="ax-loose" name="loose" value="0"/>
          </instance_attributes>
        </primitive>
      </master>
    </resources>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="ax:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="ax:0_last_0" operation_key="ax:0_start_0" operation="start" crm_feature_set="3.16.1" transition-key="1:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" call-id="2" rc-code="0" op-status="0" interval="0" op-digest="af29da18dc36bbccf9cc31141da37b8e"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>
