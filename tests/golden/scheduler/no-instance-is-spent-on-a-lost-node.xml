<cib crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1" execution-date="1798151000">
  <configuration>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-attributes-master-bx" name="master-bx" value="10"/>
        </instance_attributes>
      </node>
      <node id="2" uname="n2">
      </node>
      <node id="3" uname="n3">
        <instance_attributes id="n3-attributes">
          <nvpair id="n3-attributes-maintenance" name="maintenance" value="on"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-requires" name="requires" value="nothing"/>
          <nvpair id="b-meta-clone-max" name="clone-max" value="2"/>
          <nvpair id="b-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="bx" class="ocf" provider="pacemaker" type="Stateful">
        </primitive>
      </clone>
    </resources>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
    </node_state>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
    </node_state>
    <node_state id="3" uname="n3" in_ccm="false" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="3">
        <lrm_resources>
          <lrm_resource id="bx" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="bx_last_0" operation_key="bx_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>