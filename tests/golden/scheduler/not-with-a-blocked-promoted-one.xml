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
      </node>
    </nodes>
    <resources>
      <group id="a">
        <primitive id="a1" class="ocf" provider="pacemaker" type="Dummy">
          <instance_attributes id="a1-parameters">
            <nvpair id="a1-parameters-fixed" name="fixed" value="0"/>
          </instance_attributes>
        </primitive>
      </group>
      <clone id="c">
        <meta_attributes id="c-meta">
          <nvpair id="c-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="cx" class="ocf" provider="pacemaker" type="Stateful">
          <operations>
            <op id="cx-p" name="monitor" interval="11s" role="Promoted" on-fail="block"/>
          </operations>
        </primitive>
      </clone>
      <group id="d">
        <primitive id="d3" class="ocf" provider="pacemaker" type="Dummy">
          <instance_attributes id="d3-parameters">
            <nvpair id="d3-parameters-fixed" name="fixed" value="0"/>
          </instance_attributes>
        </primitive>
      </group>
    </resources>
    <constraints>
      <rsc_colocation id="k0" rsc="d" with-rsc="c" with-rsc-role="Promoted" score="INFINITY"/>
      <rsc_order id="k1" kind="Mandatory">
        <resource_set id="k1-0" sequential="true">
          <resource_ref id="d"/>
          <resource_ref id="a"/>
        </resource_set>
      </rsc_order>
    </constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="d3" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="d3_last_0" operation_key="d3_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
          <lrm_resource id="cx" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="cx_monitor_11000" operation_key="cx_monitor_11000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="4:-1:8:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:8;4:-1:8:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="4" rc-code="8" op-status="0" interval="11000" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="bae50b22feb531f3372628afbacf22f8"/>
            <lrm_rsc_op id="cx_last_failure_0" operation_key="cx_monitor_11000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="5:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:1;5:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="Simulated action result" call-id="5" rc-code="1" op-status="0" interval="11000" last-rc-change="1798149984" exec-time="0" queue-time="0" uname="n1" rsc-id="cx:0" op-digest="bae50b22feb531f3372628afbacf22f8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="a1" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="a1_last_0" operation_key="a1_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>