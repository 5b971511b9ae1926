<cib validate-with="pacemaker-3.9" epoch="1" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config/>
    <nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
    <resources>
      <primitive id="erp" class="ocf" provider="heartbeat" type="VirtualDomain">
        <instance_attributes id="erp-params"><nvpair id="erp-config" name="config" value="/srv/shared/erp.xml"/></instance_attributes>
        <meta_attributes id="erp-meta"><nvpair id="erp-migrate" name="allow-migrate" value="true"/></meta_attributes>
        <operations><op id="erp-monitor" name="monitor" interval="10s" timeout="30s"/><op id="erp-stop" name="stop" interval="0" timeout="120s"/></operations>
      </primitive>
    </resources>
    <constraints/>
  </configuration>
  <status/>
</cib>
