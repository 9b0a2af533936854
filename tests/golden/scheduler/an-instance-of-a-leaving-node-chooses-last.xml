<cib execution-date="1798171207" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1"/>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-standby" name="standby" value="on"/>
        </instance_attributes>
      </node>
      <node id="3" uname="n3"/>
      <node id="4" uname="n4">
        <instance_attributes id="n4-attributes">
          <nvpair id="n4-attributes-shutdown" name="shutdown" value="1700000000"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="a" class="ocf" provider="pacemaker" type="Dummy">
      </primitive>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="b-meta-clone-max" name="clone-max" value="1"/>
        </meta_attributes>
        <primitive id="bu" class="ocf" provider="pacemaker" type="Dummy">
        </primitive>
      </clone>
      <clone id="d">
        <meta_attributes id="d-meta">
          <nvpair id="d-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="d-meta-clone-node-max" name="clone-node-max" value="3"/>
        </meta_attributes>
        <primitive id="du" class="ocf" provider="pacemaker" type="Dummy">
        </primitive>
      </clone>
    </resources>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="du:2" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="du:2_last_0" operation_key="du:2_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798171191" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="du:3" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="du:3_last_0" operation_key="du:3_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798171191" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="3" uname="n3" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="3">
        <lrm_resources>
          <lrm_resource id="du:0" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="du:0_last_0" operation_key="du:0_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798171191" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="4" uname="n4" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="4">
        <lrm_resources>
          <lrm_resource id="du:1" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="du:1_last_0" operation_key="du:1_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798171191" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>