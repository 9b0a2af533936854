<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1">
      </node>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-master-bu.0" name="master-bu:0" value="5"/>
        </instance_attributes>
      </node>
      <node id="3" uname="n3">
      </node>
    </nodes>
    <resources>
      <clone id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="a-meta-clone-node-max" name="clone-node-max" value="2"/>
          <nvpair id="a-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="au" class="ocf" provider="pacemaker" type="Stateful">
          <instance_attributes id="au-parameters">
            <nvpair id="au-parameters-fixed" name="fixed" value="0"/>
          </instance_attributes>
        </primitive>
      </clone>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="b-meta-interleave" name="interleave" value="true"/>
          <nvpair id="b-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="bu" class="ocf" provider="pacemaker" type="Stateful">
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_order id="k0" first="a" then="b" kind="Mandatory"/>
    </constraints>
  </configuration>
  <status>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="bu:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="bu:0_monitor_11000" operation_key="bu:0_monitor_11000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="8:-1:8:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:8;8:-1:8:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="8" rc-code="8" op-status="0" interval="11000" last-rc-change="1798149988" exec-time="0" queue-time="0" op-digest="bae50b22feb531f3372628afbacf22f8"/>
          </lrm_resource>
          <lrm_resource id="au:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="au:0_last_0" operation_key="au:0_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="13:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;13:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="13" rc-code="0" op-status="0" interval="0" last-rc-change="1798149988" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
          <lrm_resource id="au:1" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="au:1_last_failure_0" operation_key="au:1_promote_0" operation="promote" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="12:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:1;12:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="User-injected result" call-id="12" rc-code="1" op-status="0" interval="0" last-rc-change="1798149988" exec-time="0" queue-time="0" uname="n2" rsc-id="au:1" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="3" uname="n3" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="3">
        <lrm_resources>
          <lrm_resource id="au:1" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="au:1_last_0" operation_key="au:1_monitor_0" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:7;1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="1" rc-code="7" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>