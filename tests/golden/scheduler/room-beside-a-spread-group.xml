<cib execution-date="1798171197" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="8" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-placement-strategy" name="placement-strategy" value="minimal"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-attributes-master-bu.0" name="master-bu:0" value="10"/>
        </instance_attributes>
        <utilization id="n1-utilization">
          <nvpair id="n1-utilization-memory" name="memory" value="8"/>
        </utilization>
      </node>
      <node id="3" uname="n2">
        <utilization id="n2-utilization">
          <nvpair id="n2-utilization-memory" name="memory" value="6"/>
        </utilization>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <group id="a">
        <meta_attributes id="a-meta">
          <nvpair id="a-meta-collocated" name="collocated" value="false"/>
        </meta_attributes>
        <primitive id="a1" class="ocf" provider="pacemaker" type="Dummy">
          <utilization id="a1-utilization">
            <nvpair id="a1-utilization-memory" name="memory" value="1"/>
          </utilization>
        </primitive>
        <primitive id="a2" class="ocf" provider="pacemaker" type="Dummy">
          <utilization id="a2-utilization">
            <nvpair id="a2-utilization-memory" name="memory" value="1"/>
          </utilization>
        </primitive>
        <primitive id="a3" class="ocf" provider="pacemaker" type="Dummy">
        </primitive>
      </group>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-globally-unique" name="globally-unique" value="true"/>
          <nvpair id="b-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="bu" class="ocf" provider="pacemaker" type="Stateful">
          <utilization id="bu-utilization">
            <nvpair id="bu-utilization-memory" name="memory" value="4"/>
          </utilization>
          <operations>
            <op id="bu-p" name="monitor" interval="11s" role="Promoted"/>
          </operations>
        </primitive>
      </clone>
      <clone id="c">
        <primitive id="cx" class="ocf" provider="pacemaker" type="Stateful">
          <utilization id="cx-utilization">
            <nvpair id="cx-utilization-memory" name="memory" value="1"/>
          </utilization>
        </primitive>
      </clone>
      <group id="d">
        <primitive id="d1" class="ocf" provider="pacemaker" type="Dummy">
          <utilization id="d1-utilization">
            <nvpair id="d1-utilization-memory" name="memory" value="1"/>
          </utilization>
        </primitive>
        <primitive id="d2" class="ocf" provider="pacemaker" type="Dummy">
          <utilization id="d2-utilization">
            <nvpair id="d2-utilization-memory" name="memory" value="1"/>
          </utilization>
        </primitive>
      </group>
    </resources>
    <constraints>
      <rsc_colocation id="k0" rsc="c" with-rsc="a" score="INFINITY"/>
      <rsc_colocation id="k1" rsc="b" with-rsc="a" score="INFINITY"/>
      <rsc_colocation id="k2" rsc="a" with-rsc="d" score="INFINITY"/>
    </constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
    <node_state id="3" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
  </status>
</cib>