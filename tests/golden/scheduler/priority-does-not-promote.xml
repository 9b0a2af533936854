<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="8" admin_epoch="0" have-quorum="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1">
        <instance_attributes id="n1-attributes">
          <nvpair id="n1-attributes-master-bx" name="master-bx" value="5"/>
        </instance_attributes>
      </node>
      <node id="4" uname="n4">
        <instance_attributes id="n4-attributes">
          <nvpair id="n4-attributes-master-bx" name="master-bx" value="10"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <clone id="b">
        <meta_attributes id="b-meta">
          <nvpair id="b-meta-priority" name="priority" value="10"/>
          <nvpair id="b-meta-promotable" name="promotable" value="true"/>
        </meta_attributes>
        <primitive id="bx" class="ocf" provider="pacemaker" type="Stateful">
          <operations>
            <op id="bx-m" name="monitor" interval="10s"/>
          </operations>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_location id="k0" rsc="b">
        <rule id="k0-r" boolean-op="or" score="INFINITY">
          <date_expression id="k0-e1" operation="date_spec">
            <date_spec id="k0-e1-d" years="2000-" weekdays="1-7"/>
          </date_expression>
        </rule>
      </rsc_location>
    </constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
    <node_state id="4" uname="n4" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
  </status>
</cib>