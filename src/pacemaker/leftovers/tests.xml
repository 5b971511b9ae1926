<cib>
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="o1" name="dc-version" value="2.1.5"/>
        <nvpair id="o2" name="batch-limit" value="4"/>
        <nvpair id="o3" name="stop-all-resources" value="true"/>
        <nvpair id="o4" name="startup-fencing" value="true"/>
        <nvpair id="o5" name="no-quorum-policy" value="ignore"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="a"><utilization id="au"><nvpair id="au1" name="cpu" value="4"/></utilization></node>
      <node id="2" uname="b" description="rack 2"/>
      <node id="far" uname="far" type="remote"><instance_attributes id="fa"/></node>
    </nodes>
    <resources>
      <template id="dummy" class="ocf" provider="heartbeat" type="Dummy">
        <instance_attributes id="shared"><nvpair id="s1" name="fake" value="1"/></instance_attributes>
      </template>
      <template id="spare" class="ocf" provider="heartbeat" type="Dummy"/>
      <primitive id="app" template="dummy">
        <meta_attributes id="am" score="2"><nvpair id="am1" name="priority" value="1"/></meta_attributes>
        <meta_attributes id="an"><nvpair id="an1" name="priority" value="2"/><nvpair id="an2" name="clone-max" value="2"/></meta_attributes>
        <operations>
          <op id="a1" name="monitor" interval="10s" start-delay="1m" on-fail="panic"><instance_attributes id="a1p"/></op>
          <op id="a2" name="monitor" interval="20s" enabled="false"/>
        </operations>
      </primitive>
      <primitive id="copy" class="ocf" provider="heartbeat" type="Dummy"><instance_attributes id-ref="shared"/></primitive>
      <primitive id="far" class="ocf" provider="pacemaker" type="remote"><instance_attributes id="fp"/></primitive>
      <primitive id="vm" class="ocf" provider="heartbeat" type="VirtualDomain">
        <instance_attributes id="vp"><nvpair id="vp1" name="config" value="vm.xml"/></instance_attributes>
      </primitive>
      <clone id="pdus">
        <primitive id="pdu" class="stonith" type="fence_apc"><instance_attributes id="pp"/><meta_attributes id="pm"/></primitive>
      </clone>
      <bundle id="box">
        <podman image="box"/>
        <network control-port="3121" add-host="false"><port-mapping id="bp" port="80"/></network>
        <storage><storage-mapping id="bs" source-dir="/a" target-dir="/b"/></storage>
        <primitive id="boxed" class="ocf" provider="heartbeat" type="Dummy"><instance_attributes id="bi"/></primitive>
      </bundle>
    </resources>
    <constraints>
      <rsc_order id="tagged" first="early" then="vm"/>
      <rsc_order id="stale" first="gone" then="vm"/>
      <rsc_colocation id="idle" rsc="app" with-rsc="vm" score="0"/>
      <rsc_colocation id="set" score="5">
        <resource_set id="s"><resource_ref id="app"/><resource_ref id="gone"/><resource_ref id="copy"/></resource_set>
      </rsc_colocation>
      <rsc_location id="office-hours" rsc="app">
        <rule id="r" score="5" boolean-op="or">
          <date_expression id="d1" operation="date_spec"><date_spec id="d2" hours="9-16" moon="4"/></date_expression>
          <date_expression id="d3" operation="in_range" start="2020-01-01"><duration id="d4" days="3"/></date_expression>
        </rule>
      </rsc_location>
      <rsc_location id="borrowed" rsc="copy"><rule id-ref="r"/></rsc_location>
      <rsc_ticket id="ticket" rsc="copy" ticket="site"/>
    </constraints>
    <tags><tag id="early"><obj_ref id="app"/></tag><tag id="unused"><obj_ref id="copy"/></tag></tags>
    <fencing-topology><fencing-level id="level" target="gone" index="1" devices="pdu"/></fencing-topology>
    <op_defaults>
      <meta_attributes id="od">
        <rule id="odr" score="0"><op_expression id="ode" name="monitor"/></rule>
        <nvpair id="od1" name="timeout" value="1m"/>
      </meta_attributes>
    </op_defaults>
    <alerts><alert id="mail" path="/bin/true"><recipient id="admin" value="root"/></alert></alerts>
  </configuration>
</cib>
