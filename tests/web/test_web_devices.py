"""Connecting a home's devices on its page, with a mock of Home Assistant."""

import time

from tests.support.connected_home import create_member, settings_of
from tests.support.connector_mocks import TOKEN as ACCESS_TOKEN
from tests.support.connector_mocks import Clock, HomeAssistantMock
from tests.support.web_client import TOKEN, Browser, text
from veilgrid.home.connectors.connection import load_connection
from veilgrid.secret import Secret
from veilgrid.web.app import create_home_app
from veilgrid.web.middleware import Token
from veilgrid.web.rendering import Home


def test_a_household_connects_changes_and_disconnects_home_assistant(tmp_path):
    folder = create_member(tmp_path)
    home = Home(folder=folder, token=Token(Secret(TOKEN)))
    home.joined.set()
    member, pages = Browser(create_home_app(home)), []
    member.log_in()

    def step(status: int = 200, **fields) -> str:
        pages.append(member.submit("/join", **fields))
        return text(pages[-1], status)

    mock = HomeAssistantMock(Clock(time.time()))
    connect = {"action": "connect", "system": "home-assistant", "url": mock.url}
    assert "create a long-lived access token" in step(422, access_token=TOKEN, **connect)
    connect["access_token"] = ACCESS_TOKEN
    assert "Add your grid meter under Settings" in step(422, **connect)
    mock.sources = [{"type": "grid", "stat_energy_from": "sensor.in", "stat_rate": "sensor.grid"}]
    mock.set("sensor.grid", "unavailable")
    assert "sensor.grid is unavailable. Check the device" in step(**connect)
    car = {"car_kw": "11", "car_kwh": "10", "arrival": "18:00", "departure": "07:00"}
    assert "Car charger car" in step(action="car", **car)
    picks = {"action": "finish", "pick:car.power": "sensor.chargin"}
    assert "Similar are sensor.charging" in step(422, **picks)
    assert 'value="sensor.chargin"' in pages[-1].text
    assert "has no device to command" in step(422, action="finish", control="on")
    assert "kWh by" in step(**picks | {"pick:car.power": "sensor.charging"})
    settings = settings_of(folder)
    assert load_connection(settings).picks == ("car.power=sensor.charging",)
    step(**{"action": "save", "pick:grid.power": "-sensor.grid"})
    step(**connect | {"pick:grid.power": ""})
    assert "grid.power=-sensor.grid" in load_connection(settings).picks, "a new token keeps picks"
    assert member.post("/join", data={"action": "disconnect"}).status_code == 403
    assert "Disconnect" in text(member.get("/join?step=connect"))
    assert "Disconnect" not in step(action="disconnect")
    assert load_connection(settings) is None
    mock.close()
    for secret in (ACCESS_TOKEN, TOKEN):
        assert not any(secret in page.text for page in pages)
