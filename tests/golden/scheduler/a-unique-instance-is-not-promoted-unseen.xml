<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-attributes-master-au.0" name="master-au:0" value="10"/>
        </instance_attributes>
      </node>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-standby" name="standby" value="on"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="a-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="au" class="ocf" provider="pacemaker" type="Stateful">
        </primitive>
      </clone>
    </resources>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="au:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="au:0_last_0" operation_key="au:0_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149986" exec-time="0" queue-time="0" op-digest="f6ce62c902a76b5491220d4db4c31268" op-force-restart=" fixed " op-restart-digest="24564a25996f12265404ec508b43313e"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>