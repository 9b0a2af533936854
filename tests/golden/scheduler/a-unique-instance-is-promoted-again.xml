<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-master-bu.0" name="master-bu:0" value="100"/>
        </instance_attributes>
      </node>
      <node id="3" uname="n3">
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="b-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="bu" class="ocf" provider="pacemaker" type="Stateful">
          <operations>
            <op id="bu-p" name="monitor" interval="11s" role="Promoted"/>
          </operations>
        </primitive>
      </clone>
    </resources>
  </configuration>
  <status>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="bu:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="bu:0_last_failure_0" operation_key="bu:0_promote_0" operation="promote" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="17:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:1;17:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="User-injected result" call-id="17" rc-code="1" op-status="0" interval="0" last-rc-change="1798149986" exec-time="0" queue-time="0" uname="n2" rsc-id="bu:0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart=" fixed " op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="3" uname="n3" in_ccm="false" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="3">
        <lrm_resources>
          <lrm_resource id="bu:0" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="bu:0_last_0" operation_key="bu:0_monitor_0" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:7;1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="1" rc-code="7" op-status="0" interval="0" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart=" fixed " op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>