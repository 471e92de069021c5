"use strict";
(function () {
  const figures = JSON.parse(document.getElementById("figures").textContent);
  const plots = Array.from(document.querySelectorAll(".plot"));
  const colourKey = /color$|^color$/;

  function unpack(entry) {
    const bytes = Uint8Array.from(atob(entry.packed), (sign) => sign.charCodeAt(0));
    const view = new DataView(bytes.buffer);
    const [rows, columns] = entry.shape;
    const result = [];
    for (let row = 0; row < rows; row += 1) {
      const line = new Array(columns);
      for (let column = 0; column < columns; column += 1) {
        const code = view.getUint16(2 * (row * columns + column), true);
        line[column] = code === 65535 ? null : entry.low + entry.step * code;
      }
      result.push(line);
    }
    return result;
  }

  function colour(name, style) {
    const [key, share] = name.slice(1).split("/");
    if (key === "clear") return "rgba(0,0,0,0)";
    const code = style.getPropertyValue("--" + key).trim();
    if (!share) return code;
    const parts = [1, 3, 5].map((start) => parseInt(code.slice(start, start + 2), 16));
    return "rgba(" + parts.join(",") + "," + share + ")";
  }

  function resolve(value, style, key) {
    if (typeof value === "string") {
      return colourKey.test(key) && value[0] === "@" ? colour(value, style) : value;
    }
    if (Array.isArray(value)) return value.map((item) => resolve(item, style, key));
    if (value === null || typeof value !== "object") return value;
    if ("packed" in value) return unpack(value);
    const result = {};
    for (const name of Object.keys(value)) result[name] = resolve(value[name], style, name);
    return result;
  }

  function draw(width) {
    const style = getComputedStyle(document.documentElement);
    for (const plot of plots) {
      const figure = figures[plot.dataset.figure];
      const layout = resolve(figure.layout, style, "");
      if (plot.clientWidth < 600) layout.margin = { l: 48, r: 8, t: 12, b: 40 };
      const height = Number(plot.dataset.height) * (width ? 0.72 : 1);
      plot.style.height = height + "px";
      layout.height = height;
      if (width) layout.width = Math.min(width, plot.clientWidth || width);
      // The buttons are listed explicitly, because a default button sends data to a server.
      const config = { responsive: !width, displaylogo: false, plotlyServerURL: "",
        modeBarButtons: [["toImage", "zoom2d", "pan2d", "resetScale2d"]] };
      Plotly.react(plot, resolve(figure.data, style, ""), layout, config);
    }
    if (feeder) feeder();
  }

  function feederOf(plot) {
    const data = figures[plot.dataset.figure].feeder;
    const slider = document.getElementById("interval");
    const states = { plan: data.plan && unpack(data.plan), before: data.before && unpack(data.before) };
    const demand = data.demand && unpack(data.demand);
    const fixed = (value, digits) => (value === null ? "unknown" : value.toFixed(digits));
    const isOutside = (value, bus) => value !== null &&
      ((data.low && value < data.low[bus] - 1e-5) || (data.high && value > data.high[bus] + 1e-5));

    function extreme(line, sign) {
      const known = line.filter((value) => value !== null);
      return known.length ? sign * Math.max(...known.map((value) => sign * value)) : null;
    }

    function describe(values, interval, bus) {
      const line = values[bus];
      let text = "<b>bus " + data.names[bus] + "</b>" + (bus === data.root ? " (substation)" : "") +
        "<br>voltage " + fixed(line[interval], 4) + " pu" +
        "<br>in the day " + fixed(extreme(line, -1), 4) + " to " + fixed(extreme(line, 1), 4) + " pu";
      if (demand) text += "<br>planned net demand " + fixed(data.factor * demand[bus][interval], 1) + " " + data.unit;
      return text + "<br>impedance to the substation " + data.distance[bus] + " pu";
    }

    return function () {
      const picked = document.querySelector("input[name=which]:checked");
      const which = picked ? picked.value : data.plan ? "plan" : "before";
      const interval = Number(slider.value);
      const values = states[which];
      const now = values.map((line) => line[interval]);
      const outside = now.map((value, bus) => bus !== data.root && isOutside(value, bus));
      const style = getComputedStyle(document.documentElement);
      const ring = colour("@limit", style);
      const edge = colour("@axis", style);
      Plotly.restyle(plot, {
        "marker.color": [now],
        "marker.size": [data.size.map((size) => size * Math.max(0.5, Math.min(1, plot.clientWidth / 800)))],
        "marker.line.width": [outside.map((flag) => (flag ? 3 : 1))],
        "marker.line.color": [outside.map((flag) => (flag ? ring : edge))],
        hovertext: [data.names.map((name, bus) => describe(values, interval, bus))],
      }, [1]);
      document.getElementById("moment").textContent = data.times[interval];
      const count = outside.filter(Boolean).length;
      const limits = !data.low && !data.high ? "" :
        count ? "; " + count + (count > 1 ? " buses" : " bus") + " outside the limits"
          : "; all within the limits";
      document.getElementById("feeder-summary").textContent =
        (which === "plan" ? "Plan" : "Without coordination") + " at " + data.times[interval] + ": " +
        fixed(extreme(now, -1), 4) + " to " + fixed(extreme(now, 1), 4) + " pu" + limits + ".";
    };
  }

  const tree = plots.find((plot) => figures[plot.dataset.figure].feeder);
  const feeder = tree ? feederOf(tree) : null;
  draw(0);
  if (feeder) {
    document.getElementById("interval").addEventListener("input", feeder);
    document.querySelectorAll("input[name=which]").forEach((radio) => {
      radio.addEventListener("change", feeder);
    });
  }
  // Printing uses the light theme and a fixed width; it may also fire a colour scheme change.
  const printing = document.documentElement.dataset;
  const redraw = () => draw(printing.print ? 680 : 0);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
  addEventListener("beforeprint", () => {
    printing.print = "yes";
    document.querySelectorAll("details").forEach((entry) => { entry.open = true; });
    redraw();
  });
  addEventListener("afterprint", () => {
    delete printing.print;
    redraw();
  });
})();
