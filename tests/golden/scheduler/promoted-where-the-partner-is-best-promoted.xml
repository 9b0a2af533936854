<cib execution-date="1798171217" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="1" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-master-dx" name="master-dx" value="5"/>
        </instance_attributes>
      </node>
      <node id="4" uname="n4">
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-interleave" name="interleave" value="true"/>
          <nvpair id="a-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="ax" class="ocf" provider="pacemaker" type="Stateful">
        </primitive>
      </clone>
      <primitive id="b" class="ocf" provider="pacemaker" type="Dummy">
      </primitive>
      <clone id="d">
        <meta_attributes id="d-meta">
          <nvpair id="d-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="dx" class="ocf" provider="pacemaker" type="Stateful">
        </primitive>
      </clone>
    </resources>
    <rsc_defaults>
      <meta_attributes id="now" score="2">
        <nvpair id="now-s" name="resource-stickiness" value="70"/>
      </meta_attributes>
    </rsc_defaults>
    <constraints>
      <rsc_colocation id="k1" rsc="a" rsc-role="Promoted" with-rsc="d" score="INFINITY"/>
      <rsc_colocation id="k2" rsc="a" rsc-role="Promoted" with-rsc="b" score="-50"/>
    </constraints>
  </configuration>
  <status>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="ax" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="ax_last_0" operation_key="ax_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="6:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;6:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="6" rc-code="0" op-status="0" interval="0" last-rc-change="1798171205" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
          <lrm_resource id="b" class="ocf" provider="pacemaker" type="Dummy">
            <lrm_rsc_op id="b_last_0" operation_key="b_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="4" rc-code="0" op-status="0" interval="0" last-rc-change="1798171205" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="4" uname="n4" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
      <lrm id="4">
        <lrm_resources>
          <lrm_resource id="ax" class="ocf" provider="pacemaker" type="Stateful">
            <lrm_rsc_op id="ax_last_0" operation_key="ax_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.16.1" transition-key="4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;4:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" call-id="4" rc-code="0" op-status="0" interval="0" last-rc-change="1798171205" exec-time="0" queue-time="0" op-digest="af29da18dc36bbccf9cc31141da37b8e" op-force-restart=" fixed " op-restart-digest="9a33567a30836368d1cdc03bf6551168"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>