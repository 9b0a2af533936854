<cib crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1" execution-date="1798151000">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-attributes-maintenance" name="maintenance" value="on"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-failure-timeout" name="failure-timeout" value="500"/>
        </meta_attributes>
        <primitive id="bx" class="ocf" provider="pacemaker" type="Stateful">
          <operations>
            <op id="bx-m" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </clone>
    </resources>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="bx" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="bx_last_0" operation_key="bx_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
            <lrm_rsc_op id="bx_last_failure_0" operation_key="bx_monitor_10000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="12:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:7;12:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="Simulated action result" call-id="12" rc-code="7" op-status="0" interval="10000" last-rc-change="1798149990" exec-time="0" queue-time="0" op-digest="bae50b22feb531f3372628afbacf22f8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>