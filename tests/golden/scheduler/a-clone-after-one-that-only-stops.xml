<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="1" uname="n1">
      </node>
      <node id="2" uname="n2">
      </node>
      <node id="3" uname="n3">
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="a">
        <primitive id="au" class="ocf" provider="pacemaker" type="Dummy">
          <operations>
            <op id="au-m" name="monitor" interval="10s" on-fail="block"/>
          </operations>
        </primitive>
      </clone>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="b-meta-interleave" name="interleave" value="true"/>
        </meta_attributes>
        <primitive id="bu" class="ocf" provider="pacemaker" type="Dummy"/>
      </clone>
      <clone id="c">
        <meta_attributes id="c-meta">
          <nvpair id="c-meta-globally-unique" name="globally-unique" value="true"/>
        </meta_attributes>
        <primitive id="cu" class="ocf" provider="pacemaker" type="Dummy">
          <operations>
            <op id="cu-m" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_order id="k0" kind="Mandatory">
        <resource_set id="k0-1" sequential="true">
          <resource_ref id="a"/>
          <resource_ref id="b"/>
          <resource_ref id="c"/>
        </resource_set>
      </rsc_order>
    </constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="au:2" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="au:2_monitor_10000" operation_key="au:2_monitor_10000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="3:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;3:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="3" rc-code="0" op-status="0" interval="10000" last-rc-change="1798149984" exec-time="0" queue-time="0" op-digest="4811cef7f7f94e3a35a70be7916cb2fd"/>
          </lrm_resource>
          <lrm_resource id="bu:2" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="bu:2_last_0" operation_key="bu:2_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;2:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="2" rc-code="0" op-status="0" interval="0" last-rc-change="1798149986" exec-time="0" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart=" fixed " op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="au:0" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="au:0_last_failure_0" operation_key="au:0_monitor_10000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:1;4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="Simulated action result" call-id="4" rc-code="1" op-status="0" interval="10000" last-rc-change="1798149986" exec-time="0" queue-time="0" uname="n2" rsc-id="au:0" op-digest="4811cef7f7f94e3a35a70be7916cb2fd"/>
          </lrm_resource>
          <lrm_resource id="bu:0" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="bu:0_last_0" operation_key="bu:0_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="4" rc-code="0" op-status="0" interval="0" last-rc-change="1798149986" exec-time="0" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart=" fixed " op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>