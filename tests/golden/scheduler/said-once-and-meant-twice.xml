<cib crm_feature_set="3.16.1" validate-with="none" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1">
  <configuration>
    <nodes>
      <node id="1" uname="n1"/>
      <node id="2" uname="n2"/>
    </nodes>
    <resources>
      <primitive id="fence" class="stonith" type="fence_any"/>
      <primitive id="a" class="ocf" provider="pacemaker" type="Dummy">
        <meta_attributes id="off">
          <nvpair id="off-role" name="target-role" value="stopped"/>
        </meta_attributes>
        <operations id="watched">
          <op id="watched-m" name="monitor" interval="10s" start-delay="5s"/>
        </operations>
      </primitive>
      <primitive id="b" class="ocf" provider="pacemaker" type="Dummy">
        <meta_attributes id-ref="off"/>
      </primitive>
      <primitive id="c" class="ocf" provider="pacemaker" type="Dummy">
        <meta_attributes id="c-first" score="2">
          <nvpair id="c-role" name="target-role" value="Started"/>
          <nvpair id="c-empty" name="is-managed"/>
        </meta_attributes>
        <meta_attributes id="c-second" score="1">
          <rule id="ever" score="0">
            <date_expression id="ever-e" operation="gt" start="2000-01-01"/>
          </rule>
          <nvpair id-ref="off-role"/>
        </meta_attributes>
        <operations id-ref="watched"/>
      </primitive>
      <primitive id="d" class="ocf" provider="pacemaker" type="Dummy"/>
    </resources>
    <constraints>
      <rsc_location id="k0" rsc="c">
        <rule id="second" score="100">
          <expression id="second-e" attribute="#uname" operation="eq" value="n2"/>
        </rule>
      </rsc_location>
      <rsc_location id="k1" rsc="d">
        <rule id-ref="second"/>
      </rsc_location>
    </constraints>
  </configuration>
  <status>
    <node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member"/>
    <node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member"/>
  </status>
</cib>
