//! Draws the results as SVG.

use std::path::Path;

use plotters::prelude::*;

use crate::{
    ratio::Ratio,
    sample::{Comparison, Series},
};

const WIDTH: u32 = 860;
const ROW: u32 = 30;
/// The longest bar, in multiples of the bound.
const MOST: f64 = 3.0;
/// The width of the label column left of the bars, in units of the x-axis.
const NAMES: f64 = 1.5;
const MET: RGBColor = RGBColor(0, 158, 115);
const NOT_MET: RGBColor = RGBColor(213, 94, 0);
const GREY: RGBColor = RGBColor(160, 160, 160);
const COLOURS: [RGBColor; 4] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
];

/// Draws a bar for each ratio: how much of its bound it uses.
///
/// # Panics
/// When the file cannot be written.
pub fn bounds(ratios: &[Ratio], path: &Path) {
    let count = u32::try_from(ratios.len()).unwrap();
    let root = SVGBackend::new(path, (WIDTH, 90 + ROW * count)).into_drawing_area();
    root.fill(&WHITE).unwrap();
    let caption = "How much of its bound each figure takes";
    let mut chart = ChartBuilder::on(&root)
        .caption(caption, ("sans-serif", 18))
        .margin(12)
        .build_cartesian_2d(-NAMES..MOST, 0.0..f64::from(count))
        .unwrap();
    chart
        .configure_mesh()
        .disable_mesh()
        .disable_axes()
        .draw()
        .unwrap();
    for (row, ratio) in (0..count).map(f64::from).zip(ratios) {
        let colour = if ratio.is_met { MET } else { NOT_MET };
        let share = ratio.share_of_bound().min(MOST);
        let corners = [(0.0, row + 0.2), (share, row + 0.8)];
        let bar = Rectangle::new(corners, colour.filled());
        chart.draw_series([bar]).unwrap();
        let name = Text::new(ratio.name, (-NAMES, row + 0.65), ("sans-serif", 13));
        chart.draw_series([name]).unwrap();
    }
    let bound = [(1.0, 0.0), (1.0, f64::from(count))];
    let bound = PathElement::new(bound, BLACK.stroke_width(1));
    chart.draw_series([bound]).unwrap();
    root.present().unwrap();
}

/// Draws operations per second per core: a group of bars for each load that several systems had,
/// scaled to the group's longest. The bars of `ours` stand out.
///
/// # Panics
/// When the file cannot be written.
pub fn comparison(results: &Comparison, ours: &str, path: &Path) {
    const LINE: i32 = 22;
    let groups = results.series().chunk_by(|a, b| a.load == b.load);
    let groups: Vec<_> = groups.filter(|group| group.len() > 1).collect();
    let lines: usize = groups.iter().map(|group| group.len() + 1).sum();
    let root = SVGBackend::new(path, (WIDTH, 50 + LINE as u32 * lines as u32)).into_drawing_area();
    root.fill(&WHITE).unwrap();
    let write = |text: &str, at, size: i32| {
        (root.draw(&Text::new(text, at, ("sans-serif", size)))).unwrap();
    };
    let title = "Operations per second per core (each load has its own scale)";
    write(title, (12, 14), 22);
    let per_core = |series: &Series| 1e6 / series.median(|sample| sample.cpu_us);
    let mut top = 54;
    for group in groups {
        let longest = group.iter().map(per_core).fold(0.0, f64::max);
        write(&group[0].load, (12, top + 3), 17);
        for series in group {
            let end = 320 + (450.0 * per_core(series) / longest) as i32;
            let colour = match series.system == ours {
                true => COLOURS[0],
                false => GREY,
            };
            let bar = Rectangle::new([(320, top), (end, top + LINE - 5)], colour.filled());
            root.draw(&bar).unwrap();
            write(&series.system, (240, top + 3), 17);
            write(&format!("{:.0}", per_core(series)), (end + 8, top + 3), 17);
            top += LINE;
        }
        top += LINE;
    }
    root.present().unwrap();
}

/// The data of a chart that shows how costs change as a quantity grows.
pub struct Growth {
    /// The name of the quantity on the x-axis, such as `agents`.
    pub of: &'static str,
    /// Each cost's name, and its (count, cost) points.
    pub costs: Vec<(&'static str, Vec<(f64, f64)>)>,
}

/// Draws a line for each cost, which is level when the cost does not grow.
///
/// # Panics
/// When the file cannot be written.
pub fn growth(growth: &Growth, path: &Path) {
    let points = || growth.costs.iter().flat_map(|(_, points)| points);
    let most = points().map(|(count, _)| *count).fold(2.0, f64::max);
    let relative = growth.costs.iter().map(|(name, points)| {
        let first = points.first().map_or(1.0, |(_, cost)| *cost);
        let points: Vec<_> = points
            .iter()
            .map(|(count, cost)| (count.max(1.0), cost / first))
            .collect();
        (*name, points)
    });
    let relative: Vec<_> = relative.collect();
    let highest = relative.iter().flat_map(|(_, points)| points);
    let highest = highest.map(|(_, cost)| *cost).fold(2.0, f64::max);
    let root = SVGBackend::new(path, (WIDTH, 360)).into_drawing_area();
    root.fill(&WHITE).unwrap();
    let mut chart = ChartBuilder::on(&root)
        .margin(12)
        .x_label_area_size(42)
        .y_label_area_size(52)
        .build_cartesian_2d((1.0..most).log_scale(), 0.0..highest * 1.1)
        .unwrap();
    chart
        .configure_mesh()
        .x_desc(format!("{} (logarithmic)", growth.of))
        .y_desc("cost, the first is 1")
        .max_light_lines(0)
        .draw()
        .unwrap();
    draw_lines(&mut chart, relative.into_iter().zip(COLOURS));
    root.present().unwrap();
}

/// Draws (nodes, mints per second) points, beside a line that grows in proportion to the first.
///
/// # Panics
/// When there are no points, or the file cannot be written.
pub fn scaling(caption: &str, points: &[(f64, f64)], path: &Path) {
    let ((first, rate), (last, _)) = (points[0], points[points.len() - 1]);
    let linear = vec![(first, rate), (last, rate * last / first)];
    let highest = points.iter().map(|it| it.1).fold(linear[1].1, f64::max);
    let root = SVGBackend::new(path, (WIDTH, 400)).into_drawing_area();
    root.fill(&WHITE).unwrap();
    let mut chart = ChartBuilder::on(&root)
        .caption(caption, ("sans-serif", 22))
        .margin(12)
        .x_label_area_size(46)
        .y_label_area_size(70)
        .build_cartesian_2d(0.0..last + 0.5, 0.0..highest * 1.1)
        .unwrap();
    chart
        .configure_mesh()
        .x_desc("Nodes")
        .y_desc("Mints per second")
        .x_label_formatter(&|nodes| format!("{nodes:.0}"))
        .y_label_formatter(&|rate| format!("{rate:.0}"))
        .label_style(("sans-serif", 17))
        .max_light_lines(0)
        .draw()
        .unwrap();
    let lines = [("Linear scaling", linear), ("Measured", points.to_vec())];
    draw_lines(&mut chart, lines.into_iter().zip([GREY, COLOURS[0]]));
    root.present().unwrap();
}

/// A line's name and points.
type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// Draws the lines and their legend.
fn draw_lines<'a, 'b: 'a>(
    chart: &mut ChartContext<'a, SVGBackend<'b>, impl CoordTranslate<From = (f64, f64)>>,
    lines: impl Iterator<Item = (Line<'a>, RGBColor)>,
) {
    for ((name, points), colour) in lines {
        let line = colour.stroke_width(2);
        chart
            .draw_series(LineSeries::new(points, line.filled()).point_size(3))
            .unwrap()
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], line));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(("sans-serif", 17))
        .background_style(WHITE)
        .draw()
        .unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ratio::Bound;

    #[test]
    fn plots_label_every_series() {
        let home = tempfile::tempdir().unwrap();
        let picture = home.path().join("bounds.svg");
        let ratios = [
            Ratio::of("cheap", "a / b", Bound::AtMost(2.0), [1.0]),
            Ratio::of("dear", "a / b", Bound::AtMost(2.0), [90.0]),
            Ratio::of("none lost", "a", Bound::AtMost(0.0), [0.0]),
        ];
        bounds(&ratios, &picture);
        let drawn = std::fs::read_to_string(&picture).unwrap();
        assert!(ratios.iter().all(|ratio| drawn.contains(ratio.name)));

        let costs = vec![("a mint", vec![(0.0, 10.0), (1_000.0, 11.0)])];
        growth(
            &Growth {
                of: "agents",
                costs,
            },
            &picture,
        );
        let drawn = std::fs::read_to_string(&picture).unwrap();
        assert!(drawn.contains("a mint") && drawn.contains("agents"));
    }
}
