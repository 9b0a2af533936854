<cib execution-date="1798150000" crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="6" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="3" uname="n2">
        <instance_attributes id="n2-attributes">
          <nvpair id="n2-attributes-pingd" name="pingd" value="0"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <group id="a">
        <primitive id="a3" class="ocf" provider="pacemaker" type="Dummy">
        </primitive>
      </group>
    </resources>
    <constraints>
      <rsc_location id="k1" rsc="a3" resource-discovery="exclusive">
        <rule id="k1-r" boolean-op="and" score="7">
          <expression id="k1-e0" attribute="pingd" operation="not_defined"/>
        </rule>
      </rsc_location>
    </constraints>
  </configuration>
  <status>
    <node_state id="3" uname="n2" in_ccm="true" crmd="online" join="member" expected="member" crm-debug-origin="crm_simulate"/>
  </status>
</cib>