<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="6" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-placement-strategy" name="placement-strategy" value="balanced"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="3" uname="n2">
      </node>
      <node id="5" uname="n3">
        <utilization id="n3-utilization">
          <nvpair id="n3-utilization-memory" name="memory" value="5"/>
        </utilization>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <clone id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-interleave" name="interleave" value="true"/>
        </meta_attributes>
        <primitive id="ax" class="ocf" provider="pacemaker" type="Dummy">
          <utilization id="ax-utilization">
            <nvpair id="ax-utilization-memory" name="memory" value="3"/>
          </utilization>
          <operations>
            <op id="ax-m" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </clone>
      <clone id="b">
        <primitive id="bx" class="ocf" provider="pacemaker" type="Dummy">
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_colocation id="k2" score="INFINITY">
        <resource_set id="k2-0" sequential="false">
          <resource_ref id="a"/>
        </resource_set>
        <resource_set id="k2-1" sequential="true">
          <resource_ref id="b"/>
        </resource_set>
      </rsc_colocation>
    </constraints>
  </configuration>
  <status>
    <node_state id="3" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
    <node_state id="5" uname="n3" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
  </status>
</cib>