<cib crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1" execution-date="1798151000">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="2" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-master-ax" name="master-ax" value="100"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <clone id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="ax" class="ocf" provider="pacemaker" type="Stateful">
          <operations>
            <op id="ax-p" name="monitor" interval="11s" role="Promoted"/>
          </operations>
        </primitive>
      </clone>
      <clone id="c">
        <meta_attributes id="c-meta">
          <nvpair id="c-meta-target-role" name="target-role" value="Stopped"/>
        </meta_attributes>
        <primitive id="cx" class="ocf" provider="pacemaker" type="Dummy"/>
      </clone>
    </resources>
    <constraints>
      <rsc_colocation id="k1" rsc="a" rsc-role="Promoted" with-rsc="c" score="INFINITY"/>
    </constraints>
  </configuration>
  <status>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate">
    </node_state>
  </status>
</cib>